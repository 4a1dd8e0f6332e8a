"""A login provider on loopback: its keys, its tokens and its key URL."""

import base64
import contextlib
import functools
import json
import pathlib
import re
import select
import socket
import ssl
import subprocess
import tempfile
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

ISSUER = "https://id.example/"


def openssl(*line: object, input: bytes = b"") -> bytes:
    return subprocess.run(["openssl", *map(str, line)], input=input, capture_output=True, check=True).stdout


def base64url(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


def integers(der: bytes) -> list[int]:
    return [int(digits, 16) for digits in re.findall(rb"INTEGER +:(\w+)", openssl("asn1parse", "-inform", "DER", input=der))]


class Key:
    """A key pair of a kind such as RSA-2048, P-256 or Ed25519."""

    def __init__(self, kind: str, name: str) -> None:
        self.kind, self.id = kind, kind + name
        self.family, _, bits = kind.partition("-")
        self.size = (int(bits or 256) + 7) // 8
        options = {"RSA": f"RSA -pkeyopt rsa_keygen_bits:{bits}", "P": f"EC -pkeyopt ec_paramgen_curve:{kind}"}
        self.algorithm = {"RSA": "RS256", "P": f"ES{bits}"}.get(self.family, "EdDSA")
        self.private = openssl("genpkey", "-algorithm", *options.get(self.family, kind).split())
        self.pem = openssl("pkey", "-pubout", input=self.private).decode()
        self.der = base64.b64decode("".join(self.pem.splitlines()[1:-1]))

    def modulus(self) -> bytes:
        # The exponent takes the last five bytes.
        return self.der[-5 - self.size : -5]

    def jwk(self, **fields: Any) -> dict[str, Any]:
        last = base64url(self.der[-self.size :])
        kinds = {
            "RSA": {"kty": "RSA", "n": base64url(self.modulus()), "e": "AQAB"},
            "P": {"kty": "EC", "crv": self.kind, "x": base64url(self.der[-2 * self.size : -self.size]), "y": last},
            "Ed25519": {"kty": "OKP", "crv": self.kind, "x": last},
        }
        return {**kinds[self.family], "kid": self.id, **fields}

    def certificate(self) -> str:
        extensions = ["-addext", "subjectAltName=IP:127.0.0.1,IP:0.0.0.0", "-addext", "basicConstraints=CA:FALSE"]
        return openssl("req", "-x509", "-key", "/dev/stdin", "-subj", f"/CN={self.id}", *extensions, input=self.private).decode()

    def self_signed(self, host: str, *extensions: str, days: int = 1) -> str:
        """Returns a certificate as `openssl req -x509` makes it: an authority, by default without alternative names."""
        options = [word for extension in ["basicConstraints=critical,CA:TRUE", *extensions] for word in ["-addext", extension]]
        with tempfile.NamedTemporaryFile(buffering=0) as file:
            file.write(self.private)
            fresh = openssl("req", "-x509", "-config", "/dev/null", "-key", file.name, "-subj", f"/CN={host}", *options)
            # Only this command accepts an end in the past.
            return openssl("x509", "-signkey", file.name, "-days", days, input=fresh).decode()

    def sign(self, claims: dict[str, Any], **header: Any) -> str:
        header = {"alg": self.algorithm, "typ": "JWT", "kid": self.id} | header
        message = ".".join(base64url(json.dumps(part).encode()) for part in [header, claims])
        options = [] if self.family == "Ed25519" else ["-digest", f"sha{header['alg'][2:]}"]
        if header["alg"].startswith("PS"):
            options += ["-pkeyopt", "rsa_padding_mode:pss", "-pkeyopt", "rsa_pss_saltlen:digest"]
        with tempfile.NamedTemporaryFile(buffering=0) as file:
            file.write(message.encode())
            signature = openssl("pkeyutl", "-sign", "-rawin", "-in", file.name, "-inkey", "/dev/stdin", *options, input=self.private)
        if self.family == "P":
            signature = b"".join(number.to_bytes(self.size) for number in integers(signature))
        return f"{message}.{base64url(signature)}"


@functools.cache
def key(kind: str = "P-256", name: str = "") -> Key:
    return Key(kind, name)


def jwks(*keys: Key) -> dict[str, Any]:
    return {"keys": [one.jwk() for one in keys]}


class Handler(BaseHTTPRequestHandler):
    server: "Provider"

    def do_GET(self) -> None:
        self.server.requests.append((self.path, time.monotonic()))
        body = json.dumps(self.server.document).encode()
        self.send_response(self.server.status)
        self.send_header("content-type", "text/plain")
        self.send_header("location", "/elsewhere")
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, format: str, *args: Any) -> None:
        pass


class Provider(ThreadingHTTPServer):
    """Serves `document` with `status` at every path. `identity` is a file with a key and a certificate for HTTPS."""

    def __init__(self, document: object, identity: pathlib.Path | None = None, port: int = 0) -> None:
        super().__init__(("127.0.0.1", port), Handler)
        self.document, self.status = document, 200
        self.requests: list[tuple[str, float]] = []
        if identity:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(identity)
            self.socket = context.wrap_socket(self.socket, server_side=True)
        self.url = f"{'https' if identity else 'http'}://127.0.0.1:{self.server_port}"
        self.flags = ["--jwt-key-url", f"{self.url}/keys", "--jwt-issuer", ISSUER]
        threading.Thread(target=self.serve_forever, args=[0.05], daemon=True).start()

    def __exit__(self, *args: object) -> None:
        self.shutdown()
        self.server_close()


class Tunnel(Handler):
    server: "Proxy"

    def do_CONNECT(self) -> None:
        self.server.targets.append(self.path)
        if self.headers["proxy-authorization"] != self.server.authorization:
            self.send_error(407)
            return
        self.send_response(200)
        self.end_headers()
        with socket.create_connection(self.server.upstream) as upstream, contextlib.suppress(ConnectionError):
            peers = {upstream: self.connection, self.connection: upstream}
            while True:
                sender = select.select(list(peers), [], [])[0][0]
                if not (data := sender.recv(65536)):
                    return
                peers[sender].sendall(data)


class Proxy(Provider):
    """An HTTP proxy with a login. All its tunnels lead to one provider."""

    def __init__(self, provider: Provider, login: str) -> None:
        super().__init__(None)
        self.RequestHandlerClass = Tunnel
        self.upstream = ("127.0.0.1", provider.server_port)
        self.authorization = f"Basic {base64.b64encode(login.encode()).decode()}"
        self.targets: list[str] = []
