"""PriorZero with the planner's world model of text, and the priors that were made for it."""
