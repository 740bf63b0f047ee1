"""Compares conversations through the mesh with the same conversations on a direct connection."""
