"""Incompatible examples that the check must reject, so that a broken check cannot pass silently."""

from pathlib import Path

from .compatibility import file_problems

KERNEL_LOGS = "[Service]\nProtectKernelLogs=yes\nSystemCallFilter=@system-service\nSystemCallErrorNumber=EPERM\nPrivateDevices=yes\n"
# Each example has a file name, the file's content, and a part of the single expected message.
EXAMPLES = [
    ("a.service", "[Service]\nPrivateIPC=yes", "ignores PrivateIPC="),
    ("a.timer", "[Timer]\nFixedRandomDelay=yes", "ignores FixedRandomDelay="),
    ("a.service", "[Unit]\nUser=weft", "ignores User= in [Unit]"),
    ("a.service", KERNEL_LOGS, "fallback CapabilityBoundingSet="),
    (
        "a.service",
        KERNEL_LOGS + "CapabilityBoundingSet=\nCapabilityBoundingSet=CAP_SYSLOG",
        "fallback CapabilityBoundingSet=",
    ),
    ("a.service", "[Service]\nType=notify-reload", "Type=notify-reload"),
    ("a.service", "[Service]\nExecStart=:/bin/true", "ExecStart=:"),
    ("a.service", "[Service]\nEnvironment=KEY=%d/key", "specifier %d"),
    ("a.service", "[Service]\nSystemCallFilter=~@mount @pkey", "group @pkey"),
    ("a.service", "[Service]\nSystemCallFilter=@system-service", "SystemCallErrorNumber="),
    ("a.service", "[Service]\nType=oneshot\nRestart=on-failure", "Restart="),
    ("tmpfiles.d/a.conf", "d= /var/lib/weft", "line type d="),
    ("sysusers.d/a.conf", "u! weft", "line type u!"),
]


def check_examples() -> None:
    for name, text, expected in EXAMPLES:
        problems = list(file_problems(Path(name), text))
        assert len(problems) == 1 and expected in problems[0], f"{text!r}: expected {expected!r}, got {problems}"
