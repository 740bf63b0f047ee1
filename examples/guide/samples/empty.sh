# shellcheck shell=bash
# Starts nothing. For pages that start their own agents.
