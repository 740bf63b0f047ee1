"""Tests how `weft explain` and `weft check` diagnose seeded faults in a mesh with the production profile."""
