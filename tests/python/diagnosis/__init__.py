"""Seeded faults in a mesh with the production profile, and what `weft explain` and `weft check` make of them."""
