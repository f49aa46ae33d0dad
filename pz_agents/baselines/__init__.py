"""Methods and rules to compare with. The rest of pz loads them by name, and never imports them."""
