"""Results of checks."""

import atexit


class Report:
    """One line per check; `failed` counts those that were not as wanted."""

    def __init__(self, program: str) -> None:
        self.program = program
        self.failed = 0

    def check(self, name: str, got: object, wanted: object) -> None:
        if got == wanted:
            print(f"ok    {self.program}: {name}", flush=True)
        else:
            self.failed += 1
            line = f"FAIL  {self.program}: {name}: got {got!r}, wanted {wanted!r}"
            print(line, flush=True)
            # Logs follow, and CI services keep only the end of the output.
            atexit.register(print, line)
