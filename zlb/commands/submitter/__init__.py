"""What runs in the process of `zlb run`: it reads the items, finds what they need, and places them."""
