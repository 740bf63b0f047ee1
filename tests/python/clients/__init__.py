"""Tests with third-party programs, both as clients of weft and as members of its mesh."""
