"""Compares unit, tmpfiles and sysusers files with what systemd 239 supports.

systemd ignores an unknown directive or value with only a warning, so a service can lose a protection and still start.
"""

import re
import tomllib
from collections.abc import Iterator
from pathlib import Path

V239 = tomllib.loads(Path(__file__).with_name("v239.toml").read_text())

# Directives that are newer than systemd 239, each with the older settings that must be in the same unit as its fallback.
# A fallback is written as a unit file line with at most one word. docs/src/reference/systemd.md lists what remains unprotected.
OPTIONAL_DIRECTIVES = {
    # Since 242. @privileged contains sethostname and setdomainname; the tunables contain kernel.hostname.
    "ProtectHostname": ["CapabilityBoundingSet=", "SystemCallFilter=~@privileged", "ProtectKernelTunables=yes"],
    # Since 242. The fallback is partial: the service can still set these bits on its own files, but gains nothing from them.
    "RestrictSUIDSGID": ["NoNewPrivileges=yes", "ProtectSystem=strict"],
    # Since 244. @system-service omits syslog(2), the private /dev omits kmsg, and /proc/kmsg requires CAP_SYSLOG.
    "ProtectKernelLogs": ["CapabilityBoundingSet=", "SystemCallFilter=@system-service", "PrivateDevices=yes"],
    # Since 245. The private /dev omits the hardware clock.
    "ProtectClock": ["CapabilityBoundingSet=", "SystemCallFilter=~@clock", "PrivateDevices=yes"],
    # Since 247. The fallback is partial: other processes are visible, but their memory and environment are not.
    "ProtectProc": ["CapabilityBoundingSet=", "PrivateUsers=yes", "SystemCallFilter=~@debug"],
    # Since 247. The fallback is partial: the kernel's files in /proc are readable, but not writable.
    "ProcSubset": ["ProtectKernelTunables=yes"],
}

BOOLEAN = "yes|no|true|false"
OUTPUT = r"inherit|null|tty|(syslog|kmsg|journal)(\+console)?|socket|fd(:.+)?|file:.+"
# Directives of systemd 239 that later versions have extended, with the values that 239 accepts.
VALUES = {
    "Type": "simple|forking|oneshot|dbus|notify|idle",
    "StandardOutput": OUTPUT,
    "StandardError": OUTPUT,
    "SystemCallErrorNumber": r"E[A-Z0-9]+|\d+",
    **dict.fromkeys(["PrivateTmp", "PrivateUsers", "ProtectControlGroups"], BOOLEAN),
    **dict.fromkeys(["RuntimeDirectory", "StateDirectory", "CacheDirectory", "LogsDirectory"], "[^:]*"),
    **dict.fromkeys(["CapabilityBoundingSet", "AmbientCapabilities"], "(?!.*CAP_(BPF|PERFMON|CHECKPOINT_RESTORE)).*"),
    **dict.fromkeys(
        ["ExecStartPre", "ExecStart", "ExecStartPost", "ExecReload", "ExecStop", "ExecStopPost"], r"([-@+!]*[/\w%].*)?"
    ),
}
UNIT_SPECIFIERS = "%nNpPiIjJfcrRtSCLETVUuhsmHbv"
# Patterns for the line type (the first field) and the supported specifiers, by folder.
LINE_FORMATS = {
    "tmpfiles.d": ("[fFdDvqQpLcbCwetTaAhHxXrRzZm]!?|[pLcbaA][+]!?", "%mbHvUuhtSCLTV"),
    "sysusers.d": ("[ugmr]", "%mbHvTV"),
}


def file_problems(path: Path, text: str) -> Iterator[str]:
    """Yields a message for each part of the file that systemd 239 would ignore or reject."""
    line_type, specifiers = LINE_FORMATS.get(path.parent.name, (None, UNIT_SPECIFIERS))
    for line in content_lines(text):
        for specifier in re.findall("%([%A-Za-z])", line):
            if specifier not in specifiers:
                yield f"systemd 239 does not support the specifier %{specifier}"
        if line_type and not re.fullmatch(line_type, line.split()[0]):
            yield f"systemd 239 does not support the line type {line.split()[0]}"
    if not line_type:
        yield from unit_problems(text)


def unit_problems(text: str) -> Iterator[str]:
    settings = effective_settings(text)
    for section, name, value in directives(text):
        if name in OPTIONAL_DIRECTIVES:
            for fallback in OPTIONAL_DIRECTIVES[name]:
                if fallback not in settings:
                    yield f"{name}= needs the fallback {fallback} for systemd 239"
        elif not is_supported(section, name):
            yield f"systemd 239 ignores {name}= in [{section}]: add the directive and its fallback to OPTIONAL_DIRECTIVES"
        elif not re.fullmatch(VALUES.get(name, ".*"), value):
            yield f"systemd 239 does not support {name}={value}"
        elif name == "SystemCallFilter":
            for group in re.findall(r"@[\w-]+", value):
                if group not in V239["system_call_groups"]:
                    yield f"systemd 239 does not have the system call group {group}"
    if "Type=oneshot" in settings and any(setting.startswith("Restart=") for setting in settings - {"Restart=no"}):
        yield "systemd 239 refuses Restart= with Type=oneshot"
    # The allow list of systemd 239 predates calls such as rseq and pidfd_open. Their callers can fall back, but
    # only if the call returns an error.
    if "SystemCallFilter=@system-service" in settings and not any(
        name == "SystemCallErrorNumber" for _, name, _ in directives(text)
    ):
        yield "without SystemCallErrorNumber=, systemd 239 kills a process that tries a newer system call"


def is_supported(section: str, name: str) -> bool:
    names = V239["directives"]
    return name in names.get(section, []) or (section in ("Service", "Socket") and name in names["process"])


def effective_settings(text: str) -> set[str]:
    """Returns the unit's settings as `NAME=VALUE`, with a separate entry for each word of a system call filter."""
    values: dict[str, list[str]] = {}
    for _, name, value in directives(text):
        if name == "SystemCallFilter" and value:
            prefix = "~" if value.startswith("~") else ""
            values.setdefault(name, []).extend(prefix + word for word in value.removeprefix("~").split())
        else:
            values[name] = [value]
    return {f"{name}={value}" for name, words in values.items() for value in words}


def downgrade(text: str) -> str:
    """Removes the directives that systemd 239 ignores, and substitutes that version's list of allowed system calls."""
    lines = [line for line in content_lines(text) if line.partition("=")[0] not in OPTIONAL_DIRECTIVES]
    # Newer versions add rseq to every allow list.
    old_filter = f"SystemCallFilter={' '.join(V239['system_service_calls'])}\nSystemCallFilter=~rseq"
    return "".join(f"{old_filter if line == 'SystemCallFilter=@system-service' else line}\n" for line in lines)


def directives(text: str) -> Iterator[tuple[str, str, str]]:
    """Yields the section, name and value of each directive."""
    section = ""
    for line in content_lines(text):
        if line.startswith("["):
            section = line.strip("[]")
        else:
            name, _, value = line.partition("=")
            yield section, name.strip(), value.strip()


def content_lines(text: str) -> list[str]:
    lines = (line.strip() for line in text.replace("\\\n", " ").splitlines())
    return [line for line in lines if line and line[0] not in "#;"]
