"""The preset `frontier`: return to promising states, explore, and imitate the best episodes."""
