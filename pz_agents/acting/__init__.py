"""What the methods that choose from lists of commands share: actors, collection, evaluation."""
