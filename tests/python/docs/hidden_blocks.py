"""Verifies that a hidden block only waits or cleans up, so that readers see every command that a page needs.

Each line of a hidden block is one of:

    until CONDITION; do sleep N; done    or `while`; the condition only reads
    kill ... or wait ...                 only in the last block of a page
"""

import re
import shlex

WAIT_LOOP = re.compile(r"(?:until|while) (?P<condition>.+); do sleep [0-9.]+; done")
CLEANUP = re.compile(r"(?:kill|wait)\b(?:[\w \"$%-]|\$\(jobs -p\))*(?: \|\| true)?")
SUBSTITUTION = re.compile(r"\$\(([^()]*)\)")
DISCARDED_OUTPUT = re.compile(r"\s[12]?>\s?/dev/null|\s2>&1")
SEPARATORS = {"|", "&&", "||"}
READING_PROGRAMS = {"[", "test", "cat", "cut", "dig", "grep", "head", "jq", "tail", "tr", "wc"}
# Options with which curl sends data or writes a file. Short options can be combined, as in `-sd`.
WRITING_CURL_OPTION = re.compile(r"-[a-zA-Z]*[XdTFoOD].*|--(?:request|data|json|upload|form|output|remote-name|dump).*")
READING_WEFT_COMMAND = re.compile(
    r"(?:acl \S+ (?:list|read)|audit|ca status|canary status|catalog|changes|check|config (?:list|read)|connect ca get-config|containers"
    r"|edges|explain (?:call|dns|health|lock)|info|intention (?:audit|check|get|list|match)|kv get|members|namespace (?:list|read)|nodes"
    r"|operator (?:autopilot state|raft list-peers)|peering (?:list|read)|proxy status|rtt|services (?:list|imported-services)|stat|status"
    r")(?: |$)"
)
# Matches a kubectl command that makes a GET request from within a pod.
READING_KUBECTL_COMMAND = re.compile(r"-n \S+ exec \S+ -- wget -qO- http://\S+")


def only_reads(words: list[str]) -> bool:
    """Returns whether a simple shell command is read-only."""
    program, *arguments = words[1:] if words[0] in ("!", "command") else words
    if program == "weft":
        return READING_WEFT_COMMAND.match(" ".join(arguments)) is not None
    if program == "kubectl":
        return READING_KUBECTL_COMMAND.fullmatch(" ".join(arguments)) is not None
    if program == "curl":
        return not any(WRITING_CURL_OPTION.fullmatch(argument) for argument in arguments)
    return program in READING_PROGRAMS


def is_read_only_condition(condition: str) -> bool:
    if not all(is_read_only_condition(inner) for inner in SUBSTITUTION.findall(condition)):
        return False
    condition = DISCARDED_OUTPUT.sub("", SUBSTITUTION.sub("substituted", condition))
    if "$(" in condition or "`" in condition:
        return False
    lexer = shlex.shlex(condition, posix=True, punctuation_chars=True)
    lexer.whitespace_split = True
    commands: list[list[str]] = [[]]
    for word in lexer:
        if word in SEPARATORS:
            commands.append([])
        elif word and set(word) <= set("();<>|&"):
            return False
        else:
            commands[-1].append(word)
    return all(words and only_reads(words) for words in commands)


def forbidden_lines(script: str, is_last_block: bool) -> list[str]:
    """Returns the lines of a hidden block that neither wait nor clean up."""

    def is_permitted(line: str) -> bool:
        if loop := WAIT_LOOP.fullmatch(line):
            return is_read_only_condition(loop["condition"])
        return is_last_block and CLEANUP.fullmatch(line) is not None

    return [line for line in script.splitlines() if not is_permitted(line)]
