"""A shop with one page. GET / lists the orders, and POST / with the form field ``item`` adds one."""

import json
import os
import signal
import sys
from html import escape
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from string import Template
from urllib.parse import parse_qs
from urllib.request import urlopen

ORDERS = os.environ["DATABASE_URL"] + "/orders"
PAGE = Path(__file__).parent / "templates/index.html"


class Shop(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        try:
            with urlopen(ORDERS, timeout=5) as response:
                orders = "".join(f"<li>{escape(item)}</li>" for item in json.load(response))
        except OSError as err:
            return self.send_error(503, "The database is unavailable", str(err))
        self.send_response(200)
        self.send_header("Content-Type", "text/html; charset=utf-8")
        self.end_headers()
        self.wfile.write(Template(PAGE.read_text()).safe_substitute(orders=orders).encode())

    def do_POST(self) -> None:
        form = parse_qs(self.rfile.read(int(self.headers.get("Content-Length", 0))).decode())
        if "item" not in form:
            return self.send_error(400, "The order has no item")
        urlopen(ORDERS, form["item"][0].encode(), timeout=5).close()
        print(f"New order: {form['item'][0]!r}")
        self.send_response(303)
        self.send_header("Location", "/")
        self.end_headers()

    def log_request(self, *_: object) -> None:
        """Keep the log free of health checks."""


signal.signal(signal.SIGTERM, lambda *_: sys.exit())  # process 1 of a container ignores it by default
signal.signal(signal.SIGINT, lambda *_: sys.exit())  # Ctrl-C would print a traceback
server = ThreadingHTTPServer(("", 8080), Shop)
print("The shop listens on port 8080")
server.serve_forever()
