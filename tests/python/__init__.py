"""The tests that are written in Python. Run each from the root of the repository: `python3 -m tests.python.explain WEFT`."""
