"""What is left for earlier releases."""
