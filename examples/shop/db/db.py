"""The shop's database: SQLite behind a small HTTP API, so that the example needs no image from a registry.

GET /orders returns all orders as JSON. POST /orders adds its body as one.
"""

import json
import signal
import sqlite3
import sys
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


def query(statement: str, *values: str) -> list[tuple[str]]:
    with closing(sqlite3.connect("/data/shop.db")) as database, database:
        return database.execute(statement, values).fetchall()


class Database(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps([item for (item,) in query("SELECT item FROM orders ORDER BY rowid")]).encode())

    def do_POST(self) -> None:
        query("INSERT INTO orders VALUES (?)", self.rfile.read(int(self.headers["Content-Length"])).decode())
        self.send_response(204)
        self.end_headers()

    def log_request(self, *_: object) -> None:
        """Keep the log free of health checks."""


signal.signal(signal.SIGTERM, lambda *_: sys.exit())  # process 1 of a container ignores it by default
query("CREATE TABLE IF NOT EXISTS orders (item TEXT NOT NULL)")
server = ThreadingHTTPServer(("", 7000), Database)
print("The database listens on port 7000")
server.serve_forever()
