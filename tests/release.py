"""Runs `.ci/release` against a registry on loopback that limits new crates as crates.io does.

The crates are empty ones with our names, in a temporary workspace that may be published to that registry only.
"""
import hashlib
import json
import os
import shutil
import struct
import subprocess
import tempfile
import threading
import unittest
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
VERSION = "0.9.0"


class Registry(ThreadingHTTPServer):
    """A sparse index and the API for uploads. It accepts `allowed` further crates."""

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.allowed = 5
        self.crates = {}


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        registry, parts = self.server, self.path.split("/")
        if self.path == "/index/config.json":
            self.reply(200, json.dumps({"dl": f"{registry.url}/crates", "api": registry.url}).encode())
        elif parts[1] == "index" and parts[-1] in registry.crates:
            self.reply(200, registry.crates[parts[-1]][0])
        elif parts[1] == "crates":
            self.reply(200, registry.crates[parts[2]][1])
        else:
            self.reply(404, b"")

    def do_PUT(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        (length,) = struct.unpack_from("<I", body)
        metadata, archive = json.loads(body[4 : 4 + length]), body[8 + length :]
        if self.server.allowed == 0:
            return self.reply(429, b'{"errors": [{"detail": "too many new crates"}]}')
        self.server.allowed -= 1
        dependencies = [{**dependency, "req": dependency["version_req"]} for dependency in metadata["deps"]]
        entry = {**metadata, "deps": dependencies, "cksum": hashlib.sha256(archive).hexdigest(), "yanked": False}
        self.server.crates[metadata["name"]] = (json.dumps(entry).encode(), archive)
        self.reply(200, b"{}")

    def reply(self, status, body):
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


def write(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)


def create_workspace(folder, names):
    """Each crate depends on the one before it. The check of the API and `gh` only write a file."""
    for script in [".ci/release", ".ci/parts", "tests/tools.sh"]:
        write(folder / script, (ROOT / script).read_text())
    write(folder / ".ci/compat", "echo checked >>checks\n")
    write(folder / "bin/gh", "#!/bin/sh\ncase $2 in view) test -e released ;; create) echo $3 >>released ;; esac\n")
    (folder / "bin/gh").chmod(0o755)
    write(folder / "CHANGELOG.md", f"## {VERSION} - 2030-01-01\n\nNotes.\n")
    workspace = f'[workspace]\nmembers = {json.dumps(names)}\nresolver = "3"\n'
    write(folder / "Cargo.toml", f'{workspace}[workspace.package]\nversion = "{VERSION}"\n')
    for before, name in zip([None, *names], names):
        manifest = f'[package]\nname = "{name}"\nversion.workspace = true\nedition = "2024"\npublish = ["mock"]\n'
        if before:
            manifest += f'[dependencies]\n{before} = {{ path = "../{before}", version = "{VERSION}", registry = "mock" }}\n'
        write(folder / name / "Cargo.toml", manifest)
        write(folder / name / "src/lib.rs", "")


class Release(unittest.TestCase):
    def test_continues_after_the_limit_for_new_crates(self):
        list_names = 'source .ci/parts && echo "${published[@]}"'
        names = subprocess.check_output(["bash", "-c", list_names], cwd=ROOT, text=True).split()
        folder, registry = Path(tempfile.mkdtemp()), Registry()
        self.addCleanup(shutil.rmtree, folder)
        self.addCleanup(registry.server_close)
        self.addCleanup(registry.shutdown)
        threading.Thread(target=registry.serve_forever).start()
        create_workspace(folder, names)
        variables = {name: value for name, value in os.environ.items() if not name.startswith(("CARGO", "GITHUB"))}
        variables |= {
            "PATH": f"{folder}/bin:{os.environ['PATH']}",
            "CARGO_HOME": f"{folder}/home",  # without the login of whoever runs this
            "CARGO_REGISTRY_DEFAULT": "mock",
            "CARGO_REGISTRIES_MOCK_INDEX": f"sparse+{registry.url}/index/",
            "CARGO_REGISTRIES_MOCK_TOKEN": "token",
        }

        def release(published, succeeds, arguments=()):
            command = ["bash", ".ci/release", *arguments]
            run = subprocess.run(command, cwd=folder, env=variables, capture_output=True, text=True)
            found = (list(registry.crates), run.returncode == 0, (folder / "released").exists())
            self.assertEqual(found, (names[:published], succeeds, succeeds), run.stdout + run.stderr)

        for arguments in [["--help"], ["--allow-dirty", "--dry-run"]]:
            release(published=0, succeeds=False, arguments=arguments)
        release(published=5, succeeds=False)
        release(published=5, succeeds=False)  # too early
        self.assertEqual((folder / "checks").read_text(), "checked\n" * 2)
        variables["IS_API_CHECKED"] = "true"  # as in the workflow
        for published in range(6, len(names) + 1):
            registry.allowed = 1  # ten minutes later
            release(published, succeeds=published == len(names))
        release(len(names), succeeds=True)
        self.assertEqual((folder / "released").read_text(), f"v{VERSION}\n")
        self.assertEqual((folder / "checks").read_text(), "checked\n" * 2)


unittest.main()
