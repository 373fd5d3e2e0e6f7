"""A proxy on the loopback interface that intercepts TLS, as a sandbox's does. It never connects to another host.

Usage: DIRECTORY PORT LOGIN. It answers for every host with the files in DIRECTORY/www, and appends each authorized
request to DIRECTORY/PORT.log. It prints its port when it is ready.
"""

import base64
import ssl
import subprocess
import sys
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import urlsplit

HOST = "files.example.test"
NEW = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2"


def create_certificates(directory: Path) -> None:
    names = f"subjectAltName=DNS:{HOST}"
    for arguments in (
        "-subj /CN=sandbox -keyout ca.key -out ca.crt -addext keyUsage=critical,keyCertSign",
        f"-subj /CN=leaf -keyout leaf.key -out leaf.crt -CA ca.crt -CAkey ca.key -addext {names} "
        "-addext basicConstraints=CA:FALSE",
    ):
        subprocess.run([*NEW.split(), *arguments.split()], cwd=directory, check=True, capture_output=True)


def serve(directory: Path, port: int, login: str) -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(directory / "leaf.crt", directory / "leaf.key")

    class Handler(SimpleHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def __init__(self, *args) -> None:
            super().__init__(*args, directory=directory / "www")

        def log_message(self, *_) -> None:
            pass

        def is_authorized(self) -> bool:
            expected = f"Basic {base64.b64encode(login.encode()).decode()}"
            if not isinstance(self.connection, ssl.SSLSocket) and self.headers["Proxy-Authorization"] != expected:
                self.send_error(407)
                return False
            with (directory / f"{port}.log").open("a") as log:
                print(self.command, self.path, file=log)
            return True

        def do_CONNECT(self) -> None:
            if self.is_authorized():
                self.send_response(200)
                self.end_headers()
                self.close_connection = True
                with context.wrap_socket(self.connection, server_side=True) as inner:
                    Handler(inner, self.client_address, self.server)

        def do_GET(self) -> None:
            if self.is_authorized():
                self.path = urlsplit(self.path).path
                super().do_GET()

    server = ThreadingHTTPServer(("127.0.0.1", port), Handler)
    server.handle_error = lambda *_: None
    print(port, flush=True)
    server.serve_forever()


if __name__ == "__main__":
    serve(Path(sys.argv[1]), int(sys.argv[2]), sys.argv[3])
