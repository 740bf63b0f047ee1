"""Tests that take minutes or need an earlier release. `tools/test.sh long` runs them."""
