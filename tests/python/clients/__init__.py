"""Real programs as clients of weft, and in its mesh."""
