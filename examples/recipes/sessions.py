#!/usr/bin/env python3
"""A web application that keeps its sessions in Tako. docs/guides/recipes.md explains it.

    sessions.py TAKO_URL [PORT]

POST /login/NAME begins a session, GET / counts its visits, POST /logout ends it, and POST /logout-everywhere ends all
sessions of its user. It asks for no password: that is your application's part.
"""

import json
import re
import secrets
import sys
import urllib.error
import urllib.request
from http.cookies import SimpleCookie
from wsgiref.simple_server import make_server
from wsgiref.types import StartResponse, WSGIEnvironment

IDLE = "30m"
# The cookie becomes part of a URL, so nothing else may pass.
SESSION = re.compile(r"([a-z0-9]{1,64})\.([0-9a-f]{32})")


def tako(method: str, path: str, value: object = None, etag: str = "") -> tuple[int, str, bytes]:
    """The status, the ETag and the body."""
    headers = {"Content-Type": "application/json", **({"If-Match": etag} if etag else {})}
    body = None if value is None else json.dumps(value).encode()
    request = urllib.request.Request(f"{sys.argv[1]}/values/{path}", body, headers, method=method)
    try:
        with urllib.request.urlopen(request, timeout=15) as answer:
            return answer.status, answer.headers.get("ETag", ""), answer.read()
    except urllib.error.HTTPError as error:
        if error.code not in (404, 412):
            raise
        return error.code, "", b""


def visit(key: str) -> int | None:
    """Counts a visit, and starts the session's time anew. The condition keeps an ended session from coming back."""
    while True:
        status, etag, body = tako("GET", key)
        if status == 404:
            return None
        visits: int = json.loads(body)["visits"] + 1
        if tako("PUT", f"{key}?ttl={IDLE}", {"visits": visits}, etag)[0] == 200:
            return visits


def application(request: WSGIEnvironment, respond: StartResponse) -> list[bytes]:
    route = f"{request['REQUEST_METHOD']} {request['PATH_INFO']}"
    if login := re.fullmatch(r"POST /login/([a-z0-9]{1,64})", route):
        user, secret = login[1], secrets.token_hex(16)
        tako("PUT", f"sessions/{user}/{secret}?ttl={IDLE}", {"visits": 0})
        respond("200 OK", [("Set-Cookie", f"session={user}.{secret}; Path=/; HttpOnly; SameSite=Lax")])
        return [b"welcome\n"]
    cookie = SimpleCookie(request.get("HTTP_COOKIE", "")).get("session")
    session = SESSION.fullmatch(cookie.value) if cookie else None
    visits = visit(f"sessions/{session[1]}/{session[2]}") if session else None
    if not session or not visits:
        respond("401 Unauthorized", [])
        return [b"log in\n"]
    text = f"visit {visits} of {session[1]}"
    if route == "POST /logout":
        tako("DELETE", f"sessions/{session[1]}/{session[2]}")
        text = "goodbye"
    elif route == "POST /logout-everywhere":
        text = f"{json.loads(tako('DELETE', f'?prefix=sessions/{session[1]}/')[2])['deleted']} sessions ended"
    respond("200 OK", [("Content-Type", "text/plain")])
    return [f"{text}\n".encode()]


if __name__ == "__main__":
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    with make_server("127.0.0.1", int(sys.argv[2]) if sys.argv[2:] else 8000, application) as server:
        print(f"http://127.0.0.1:{server.server_port}", flush=True)
        server.serve_forever()
