"""Go-Explore: return to promising states, explore from there, and keep the best episodes."""
