"""Tests tools/install.sh and tools/release-macos.sh with stub programs and with servers on loopback addresses.

    python3 -B -m tests.python.install_script [-k PATTERN]

Needs dash, busybox, curl, wget, shasum, bsdtar and openssl. The script's PATH contains only the programs of one
`Toolset`.
"""

import contextlib
import dataclasses
import hashlib
import http.server
import io
import os
import pathlib
import shutil
import signal
import ssl
import subprocess
import tarfile
import tempfile
import threading
import unittest

ROOT = pathlib.Path(__file__).resolve().parents[2]
SCRIPT = ROOT / "tools/install.sh"
VERSION = "1.2.3-rc.1"
PLATFORMS = ("linux-amd64", "linux-arm64", "darwin-arm64")
TARBALL = f"weft-{VERSION}-linux-amd64.tar.gz"
TIMEOUT_SECONDS = 60
UTILITIES = (
    "cat",
    "chmod",
    "cp",
    "dirname",
    "grep",
    "gzip",
    "head",
    "mkdir",
    "mktemp",
    "mv",
    "rm",
    "rmdir",
    "sed",
    "tail",
)
# The script accepts plain HTTP only from 127.0.0.1, so this loopback address acts as a remote host.
OTHER_HOST = "127.0.0.2"


@dataclasses.dataclass(frozen=True)
class Toolset:
    """The programs on the script's PATH. `name=program` provides a program under another name."""

    name: str
    shell: tuple[str, ...]
    programs: tuple[str, ...]

    def without(self, name):
        return dataclasses.replace(self, programs=tuple(program for program in self.programs if program != name))


DEBIAN = Toolset("dash and curl", ("dash",), (*UTILITIES, "tar", "curl", "sha256sum"))
GNU_WGET = Toolset("dash and GNU wget", ("dash",), (*UTILITIES, "tar", "wget", "sha256sum"))
# BusyBox's wget uses openssl for TLS if that program is on PATH.
ALPINE = Toolset(
    "BusyBox", ("busybox", "sh"), (*(f"{name}=busybox" for name in (*UTILITIES, "tar", "wget", "sha256sum")), "openssl")
)
MACOS = Toolset("bash, bsdtar and shasum", ("bash", "--posix"), (*UTILITIES, "tar=bsdtar", "curl", "shasum"))
TOOLSETS = (DEBIAN, GNU_WGET, ALPINE, MACOS)


def find_program(name):
    path = shutil.which(name)
    if path is None:
        raise FileNotFoundError(f"{name} is not on PATH")
    return path


def write_script(path, body):
    path.write_text(f"#!/bin/sh\n{body}\n")
    path.chmod(0o755)


def write_release(folder, body=None, program_name="weft"):
    """Writes a release in which weft is a script that prints its version and platform."""
    folder.mkdir(exist_ok=True)
    (folder / f"weft-image-{VERSION}-linux-amd64.tar.gz").write_text("an image")
    for platform in PLATFORMS:
        name = f"weft-{VERSION}-{platform}"
        content = f"#!/bin/sh\n{body or f'echo weft v{VERSION}; echo {platform}'}\n".encode()
        entry = tarfile.TarInfo(f"{name}/{program_name}")
        entry.size = len(content)
        with tarfile.open(folder / f"{name}.tar.gz", "w:gz") as archive:
            archive.addfile(entry, io.BytesIO(content))
    lines = [
        f"{hashlib.sha256(file.read_bytes()).hexdigest()}  {file.name}\n" for file in sorted(folder.glob("*.tar.gz"))
    ]
    (folder / "SHA256SUMS").write_text("".join(lines))


class ReleaseHandler(http.server.BaseHTTPRequestHandler):
    """Serves the test's release at /files.

    /moved redirects to `server.location`. /stalled and /cut send only half of the tarball.
    """

    def do_GET(self):
        self.server.requests.append(self.path)
        mode, _, name = self.path[1:].partition("/")
        file = self.server.release / name
        if mode == "moved":
            self.send_response(302)
            self.send_header("Location", f"{self.server.location}/{name}")
            self.send_header("Content-Length", "0")
            self.end_headers()
        elif not file.is_file():
            self.send_error(404)
        else:
            content = file.read_bytes()
            self.send_response(200)
            self.send_header("Content-Length", str(len(content)))
            self.end_headers()
            partial = mode != "files" and name == TARBALL
            self.wfile.write(content[: len(content) // 2] if partial else content)
            if partial and mode == "stalled":
                self.server.stalled.release()
                with contextlib.suppress(ConnectionResetError):
                    self.rfile.read()
                self.server.disconnected.release()

    def log_message(self, *_):
        pass


class InstallScriptTest(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        folder = pathlib.Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        cls.certificate, cls.key = folder / "certificate.pem", folder / "key.pem"
        command = "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=test -addext subjectAltName=DNS:localhost"
        subprocess.run([*command.split(), "-out", cls.certificate, "-keyout", cls.key], check=True, capture_output=True)
        # The script could not trap a signal that it inherits as ignored, as happens in a background job. Install
        # a handler instead, because a child process resets handled signals to their default action.
        for number in (signal.SIGHUP, signal.SIGINT):
            if signal.getsignal(number) == signal.SIG_IGN:
                signal.signal(number, lambda *_: None)

    def setUp(self):
        self.top = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory(prefix="weft install ")))
        # Everything that the script could write to is below `home`.
        self.home, self.release = self.top / "home", self.top / "release"
        self.home.mkdir()
        self.directory = self.home / "new folder/bin"
        write_release(self.release)
        self.environment = {"HOME": str(self.home), "TMPDIR": str(self.home), "SYSTEM": "Linux", "MACHINE": "x86_64"}

    def serve(self, host="127.0.0.1", tls=False):
        server = http.server.ThreadingHTTPServer((host, 0), ReleaseHandler)
        server.release, server.requests = self.release, []
        server.stalled, server.disconnected = threading.Semaphore(0), threading.Semaphore(0)
        # BusyBox's wget cannot verify the certificate of an IP address with a port.
        server.url = f"https://localhost:{server.server_port}" if tls else f"http://{host}:{server.server_port}"
        if tls:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(self.certificate, self.key)
            # BusyBox's own TLS client supports none of the algorithms that Python enables.
            context.set_ciphers("DEFAULT:@SECLEVEL=0")
            server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        self.addCleanup(server.server_close)
        self.addCleanup(server.shutdown)
        return server

    def trust_certificate(self):
        (self.top / "wgetrc").write_text(f"ca_certificate = {self.certificate}\n")
        self.environment |= {
            "CURL_CA_BUNDLE": self.certificate,
            "SSL_CERT_FILE": self.certificate,
            "WGETRC": self.top / "wgetrc",
        }

    def start(self, arguments, toolset, script=None):
        """Starts a shell that reads the script from standard input, as `curl | sh -s --` does."""
        path = self.top / f"path-{hash(toolset)}"
        if not path.exists():
            path.mkdir()
            for entry in toolset.programs:
                (path / entry.split("=")[0]).symlink_to(find_program(entry.split("=")[-1]))
            write_script(path / "uname", 'case $1 in -s) echo "$SYSTEM" ;; -m) echo "$MACHINE" ;; esac')
            write_script(path / "sysctl", '[ "$*" = "-n hw.optional.arm64" ] && [ -n "$ARM_MAC" ] && echo 1')
            write_script(path / "id", "echo 1000")
        environment = self.environment | {"PATH": f"{path}{self.environment.get('PATH', '')}"}
        command = [find_program(toolset.shell[0]), *toolset.shell[1:], "-s", "--", *arguments]
        with (script or SCRIPT).open() as source:
            return subprocess.Popen(
                command,
                stdin=source,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                text=True,
                cwd=self.home,
                env=environment,
            )

    def run_script(self, *arguments, toolset=DEBIAN, script=None):
        process = self.start(arguments, toolset, script)
        output, _ = process.communicate(timeout=TIMEOUT_SECONDS)
        return process.returncode, output

    def home_contents(self):
        return {path: path.is_file() and path.read_bytes() for path in self.home.rglob("*")}

    def expect_installed(self, *arguments, toolset=DEBIAN, platform="linux-amd64"):
        (self.directory / "weft").unlink(missing_ok=True)
        code, output = self.run_script("--dir", self.directory, *arguments, toolset=toolset)
        self.assertEqual(code, 0, f"{toolset.name}: {output}")
        self.assertEqual(set(self.home_contents()), {self.directory.parent, self.directory, self.directory / "weft"})
        self.assertEqual(
            subprocess.check_output([self.directory / "weft"], text=True), f"weft v{VERSION}\n{platform}\n"
        )
        return output

    def expect_refused(self, message, *arguments, toolsets=(DEBIAN, ALPINE)):
        before = self.home_contents()
        for toolset in toolsets:
            code, output = self.run_script("--dir", self.directory, *arguments, toolset=toolset)
            self.assertEqual(code, 1, f"{toolset.name}: {output}")
            self.assertRegex(output, f"(?s)error: .*{message}", toolset.name)
            self.assertEqual(self.home_contents(), before, toolset.name)

    def test_installs_from_a_folder_and_with_http_and_https(self):
        self.trust_certificate()
        for source in (self.release, f"{self.serve().url}/files/", f"{self.serve(tls=True).url}/files"):
            for toolset in TOOLSETS:
                self.expect_installed(source, toolset=toolset)

    def test_selects_the_platform(self):
        for system, machine, arm_mac, platform in [
            ("Linux", "aarch64", "", "linux-arm64"),
            ("Darwin", "arm64", "yes", "darwin-arm64"),
            ("Darwin", "x86_64", "yes", "darwin-arm64"),
        ]:
            self.environment |= {"SYSTEM": system, "MACHINE": machine, "ARM_MAC": arm_mac}
            self.expect_installed(self.release, platform=platform)

    def test_refuses_other_platforms(self):
        for system, machine, message in [
            ("Linux", "riscv64", "Linux on riscv64"),
            ("Linux", "i686", "32-bit"),
            ("Linux", "armv8l", "32-bit"),
            ("Darwin", "x86_64", "Darwin on x86_64"),
            ("FreeBSD", "amd64", "FreeBSD on amd64"),
        ]:
            self.environment |= {"SYSTEM": system, "MACHINE": machine}
            self.expect_refused(message, self.release)

    def test_a_wrong_checksum_changes_nothing(self):
        with (self.release / TARBALL).open("ab") as file:
            file.write(b"\0")
        url = f"{self.serve().url}/files"
        self.expect_refused(f"wrong checksum of {url}/{TARBALL}", url, toolsets=TOOLSETS)
        self.directory.mkdir(parents=True)
        self.expect_refused("wrong checksum", self.release)
        write_script(self.directory / "weft", "echo old")
        self.expect_refused("wrong checksum", self.release)

    def test_refuses_missing_and_incomplete_files(self):
        url = self.serve().url
        self.expect_refused(f"{url}/cut/{TARBALL}", f"{url}/cut")
        for name in (TARBALL, "SHA256SUMS"):
            (self.release / name).unlink()
            self.expect_refused(f"cannot download {url}/files/{name}.*404", f"{url}/files", toolsets=TOOLSETS)
            self.expect_refused(f"cannot copy .*/{name}", self.release)

    def test_refuses_checksums_without_exactly_one_tarball(self):
        sums = self.release / "SHA256SUMS"
        valid = sums.read_text()
        for text, message in [
            ("<html>Sign in</html>", "lists no"),
            (valid.replace(TARBALL, "other"), "lists no weft-VERSION-linux-amd64"),
            (valid.replace(VERSION, "1/../../2"), "lists no"),
            (valid + valid.replace(VERSION, "2.0.0"), "more than one version"),
        ]:
            sums.write_text(text)
            self.expect_refused(message, self.release)

    def test_refuses_a_wrong_program(self):
        self.directory.mkdir(parents=True)
        write_script(self.directory / "weft", "echo old")
        for options, message in [
            ({"body": "echo no loader >&2; exit 127"}, "does not run on this machine: no loader"),
            ({"body": "echo weft v0.0.1"}, "it prints: weft v0.0.1"),
            ({"program_name": "other"}, "cannot unpack"),
        ]:
            write_release(self.release, **options)
            self.expect_refused(message, self.release)

    def test_refuses_bad_arguments(self):
        (self.home / "file").touch()
        (self.home / "taken/weft").mkdir(parents=True)
        for message, *arguments in [
            ("folder of a release is missing",),
            ("unknown option --prefix", "--prefix", self.release),
            ("--dir needs a directory", self.release, "--dir"),
            ("more than one source", self.release, self.release),
            ("is not a folder", self.release / TARBALL),
            ("not a supported URL", f"file://{self.release}"),
            ("cannot create the directory", "--dir=file/bin", self.release),
            ("cannot create the directory", f"--dir=new/{'x' * 300}", self.release),
            ("taken/weft is a directory", "--dir=taken", self.release),
        ]:
            self.expect_refused(message, *arguments)

    def test_names_a_missing_tool(self):
        url = f"{self.serve().url}/files"
        for name in ("curl", "sha256sum", "tar"):
            self.expect_refused(f"{name} .*on PATH", url, toolsets=[DEBIAN.without(name)])

    def test_plain_http_from_another_host_needs_an_option(self):
        local, other = self.serve(), self.serve(OTHER_HOST)
        self.expect_refused("uses plain HTTP", f"{other.url}/files")
        self.expect_refused("uses plain HTTP", f"{local.url}@{OTHER_HOST}:{other.server_port}/files")
        self.assertEqual(local.requests + other.requests, [])
        self.expect_installed("--allow-http", f"{other.url}/files")

    def test_loopback_requests_bypass_a_proxy(self):
        proxy = self.serve(OTHER_HOST)
        self.environment["http_proxy"] = proxy.url
        for toolset in TOOLSETS:
            self.expect_installed(f"{self.serve().url}/files", toolset=toolset)
        self.assertEqual(proxy.requests, [])

    def test_redirects_must_use_https(self):
        self.trust_certificate()
        secure, local, other = self.serve(tls=True), self.serve(), self.serve(OTHER_HOST)
        for server in (secure, local):
            server.location = f"{other.url}/files"
            self.expect_refused("redirects to a URL without HTTPS", f"{server.url}/moved", toolsets=TOOLSETS)
        for toolset in (DEBIAN, GNU_WGET, ALPINE):
            self.expect_installed("--allow-http", f"{local.url}/moved", toolset=toolset)
            for location in (f"{secure.url}/files", "/files"):
                secure.location = location
                self.expect_installed(f"{secure.url}/moved", toolset=toolset)

    def test_refuses_an_unverified_certificate(self):
        url = f"{self.serve(tls=True).url}/files"
        self.expect_refused("cannot download", url, toolsets=TOOLSETS)
        # Without openssl, Debian's BusyBox falls back to its own TLS client, which accepts every certificate.
        self.expect_refused("does not verify the TLS certificate", url, toolsets=[ALPINE.without("openssl")])

    def test_a_signal_during_the_download_leaves_nothing(self):
        server = self.serve()
        for toolset in (DEBIAN, ALPINE, MACOS):
            for number in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM):
                process = self.start(["--dir", self.directory, f"{server.url}/stalled"], toolset)
                self.assertTrue(server.stalled.acquire(timeout=TIMEOUT_SECONDS))
                process.send_signal(number)
                output, _ = process.communicate(timeout=TIMEOUT_SECONDS)
                self.assertEqual(process.returncode, -number, output)
                self.assertIn("error: interrupted", output)
                self.assertEqual(self.home_contents(), {})
                self.assertTrue(server.disconnected.acquire(timeout=TIMEOUT_SECONDS), "the download is still running")

    def test_replaces_a_running_program(self):
        self.directory.mkdir(parents=True)
        # Use a real binary, because the kernel refuses writes to a running executable but not to a running
        # script.
        shutil.copy(find_program("dash"), self.directory / "weft")
        with subprocess.Popen(
            [self.directory / "weft"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        ) as running:
            code, output = self.run_script("--dir", self.directory, self.release)
            self.assertEqual(running.communicate("echo alive")[0], "alive\n")
        self.assertEqual(code, 0, output)
        self.assertIn("until you restart it", output)
        self.assertIn(VERSION, (self.directory / "weft").read_text())

    def test_default_directory_and_advice_about_path(self):
        default, earlier = self.home / ".local/bin", self.top / "earlier"
        earlier.mkdir()
        write_script(earlier / "weft", "echo old")
        for path, advice in [
            (
                "",
                f'{default} is not on PATH. Add this line to the profile of your shell:\n  export PATH="{default}:$PATH"\n',
            ),
            (f":{earlier}:{default}", f"{earlier}/weft comes first on PATH."),
            (f":{default}/", None),
        ]:
            self.environment["PATH"] = path
            code, output = self.run_script(self.release)
            self.assertEqual(code, 0, output)
            self.assertEqual((default / "weft").stat().st_mode & 0o7777, 0o755)
            self.assertTrue(advice in output if advice else "PATH" not in output, output)

    def test_a_truncated_script_runs_nothing(self):
        text, script = SCRIPT.read_text().rstrip(), self.top / "truncated.sh"
        for length in (*range(0, len(text), 1000), *range(text.rindex("main"), len(text))):
            script.write_text(text[:length])
            for toolset in (DEBIAN, ALPINE):
                _, output = self.run_script(self.release, toolset=toolset, script=script)
                self.assertRegex(output, r"(?i)\A(.*syntax error.*\n)?\Z")
                self.assertEqual(self.home_contents(), {})

    def test_installs_the_tarball_of_release_macos(self):
        commit = subprocess.check_output(["git", "rev-parse", "--short=8", "HEAD"], cwd=ROOT, text=True).strip()
        built, out, name = self.top / "built", self.top / "out", f"weft-{VERSION}-darwin-arm64"
        built.mkdir()
        write_script(built / "weft-demo", "")
        write_script(
            built / "weft",
            f'case $1 in man) mkdir "$2"; : >"$2/weft.1" ;; *) echo weft v{VERSION}; echo {commit} ;; esac',
        )
        options = {"env": os.environ | {"BUILT": "built"}, "cwd": self.top, "capture_output": True, "text": True}
        packed = subprocess.run([ROOT / "tools/release-macos.sh", "1.2.3", "out"], check=False, **options)
        self.assertIn("is not version 1.2.3", packed.stderr)
        packed = subprocess.run([ROOT / "tools/release-macos.sh", VERSION, "out"], check=False, **options)
        self.assertEqual(packed.returncode, 0, packed.stderr)
        with tarfile.open(out / f"{name}.tar.gz") as archive:
            modes = {entry.name.removeprefix(f"{name}/"): entry.mode for entry in archive if entry.isfile()}
        documents = [
            "LICENSE",
            "RELEASE.txt",
            "man/weft.1",
            *(f"completions/weft.{shell}" for shell in ("bash", "fish", "zsh")),
        ]
        self.assertEqual(modes, dict.fromkeys(["weft", "weft-demo", "try.sh"], 0o755) | dict.fromkeys(documents, 0o644))
        self.environment |= {"SYSTEM": "Darwin", "MACHINE": "arm64"}
        self.expect_installed(out, toolset=MACOS, platform=commit)


if __name__ == "__main__":
    unittest.main()
