"""Tests snapshots in S3-compatible storage."""
