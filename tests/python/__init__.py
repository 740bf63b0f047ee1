"""System tests written in Python.

Run each from the root of the repository, for example `python3 -m tests.python.explain WEFT`.
"""
