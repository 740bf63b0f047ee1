"""Tests of weft.exe, which run under Wine."""
