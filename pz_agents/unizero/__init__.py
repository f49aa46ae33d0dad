"""UniZero: collects episodes with a tree search and trains a world model on them."""
