"""Tests settings on every path through the mesh, with real requests."""
