"""Faults in a running mesh, and what `weft explain` finds."""
