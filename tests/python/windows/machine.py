"""A Windows machine: a Wine prefix of its own, in the test's network."""

import os
import pathlib
import shutil
import subprocess
import tempfile

from ..harness import Program
from ..harness.report import TextChecks

WINE = pathlib.Path(__file__).resolve().parents[3] / "tools/wine.sh"
WEFT = r"C:\Program Files\weft\weft.exe"
DEMO = r"C:\Program Files\weft\weft-demo.exe"
COMMAND_SECONDS_MAX = 180


class WindowsMachine:
    """As a context manager, the machine ends all of its processes at the end of the block."""

    address = "10.78.0.1"

    def __init__(self, folder, build):
        self.folder, self.prefix = folder, folder / "wine"
        self.environment = {"PATH": os.environ["PATH"], "HOME": str(folder), "WINEPREFIX": str(self.prefix)}
        # A new prefix needs a restart before its service control manager starts services.
        self.run("cmd", "/c", "ver")
        self.shut_down()
        # By default, Wine stops the services as soon as the last command has exited.
        subprocess.run(["wineserver", "--persistent"], env=self.environment, check=True, stderr=subprocess.DEVNULL)
        environment = self.environment | {"WINEDEBUG": "-all,err+eventlog"}
        Program([WINE, "cmd", "/c", "ver"], folder / "events.log", env=environment).process.wait()
        self.path(WEFT).parent.mkdir()
        for program in (WEFT, DEMO):
            self.install(build / self.path(program).name, program)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.shut_down()

    def shut_down(self):
        subprocess.run(["wineserver", "--kill"], env=self.environment, check=False)
        subprocess.run(["wineserver", "--wait"], env=self.environment, check=False)

    def path(self, windows_path):
        """Returns where Linux finds a file of drive C."""
        return self.prefix / "drive_c" / windows_path.removeprefix("C:").replace("\\", "/").lstrip("/")

    def install(self, program, windows_path):
        self.path(windows_path).parent.mkdir(parents=True, exist_ok=True)
        try:
            os.link(program, self.path(windows_path))
        except OSError:
            shutil.copy(program, self.path(windows_path))

    def write(self, windows_path, text, encoding="utf-16"):
        """Writes a file with CRLF. The default encoding is that of `>` in Windows PowerShell."""
        self.path(windows_path).parent.mkdir(parents=True, exist_ok=True)
        self.path(windows_path).write_text(text, encoding=encoding, newline="\r\n")

    def read(self, windows_path):
        path = self.path(windows_path)
        return path.read_text() if path.exists() else ""

    def run(self, *command, **variables):
        """Runs a Windows program, and returns its exit code and output."""
        # A pipe would stay open in the background processes that Wine starts with the first command.
        with tempfile.TemporaryFile("w+", errors="replace") as output:
            done = subprocess.run(
                [WINE, *command],
                env=self.environment | variables,
                cwd=self.folder,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                timeout=COMMAND_SECONDS_MAX,
                check=False,
            )
            output.seek(0)
            return done.returncode, output.read()

    def weft(self, *arguments, **variables):
        return self.run(WEFT, *arguments, **variables)

    def start(self, log, *command):
        """Starts a Windows program in a process group of its own, to which SIGINT is delivered as Ctrl-C."""
        options = {"env": self.environment, "cwd": self.folder, "start_new_session": True}
        return Program([WINE, *command], self.folder / f"{log}.log", **options)

    def events(self):
        """Wine has no event log. It prints the events of services to the output of the command that has booted it."""
        return (self.folder / "events.log").read_text(errors="replace")

    def service_status(self, name="weft"):
        return " ".join(self.run("sc", "query", name)[1].split())


class WindowsScenario(TextChecks):
    def __init__(self, folder, stack, report, windows):
        self.folder, self.stack, self.report, self.windows = folder, stack, report, windows

    def expect(self, name, result, code, text):
        """Checks a command's exit code, and that its output contains `text`."""
        self.report.check(name, (code, text) if result[0] == code and text in result[1] else result, (code, text))
