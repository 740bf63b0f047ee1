# shellcheck shell=bash
# A development agent without services.
sample_agent
