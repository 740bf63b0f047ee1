"""Starts agents and clusters for tests, and accesses them through the API and the CLI.

`Cluster` uses the production profile by default.
"""

from .agent import Agent
from .cluster import Cluster
from .http import Api, ask
from .namespaces import in_own_network, unshare
from .process import Program, print_logs
from .report import Report
from .services import Service
from .wait import SOON, last_result, last_result_async, reach, until, until_async

__all__ = [
    "SOON",
    "Agent",
    "Api",
    "Cluster",
    "Program",
    "Report",
    "Service",
    "ask",
    "in_own_network",
    "last_result",
    "last_result_async",
    "print_logs",
    "reach",
    "unshare",
    "until",
    "until_async",
]
