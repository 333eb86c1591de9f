"""Generates ordinary HTTP/1.1 requests, gRPC calls, and their responses."""

from dataclasses import dataclass
from random import Random

METHODS = ["GET", "GET", "GET", "POST", "POST", "PUT", "PATCH", "DELETE", "HEAD", "OPTIONS", "PROPFIND", "QUERY"]
PATHS = ["", "/", "/a/b.txt", "/a%20b", "/a%2Fb", "//a", "/caf%C3%A9", "/%ff", "/a;v=1", "/@a:b,c", "/[1]", "/{a}|^"]
QUERIES = ["", "", "?", "?a=1&a=2", "?a+b=%26", "?a[]=1", "?u=http://x/../?y", "?q={a|b}", "?p=5%", "?" + "q" * 4000]
HOSTS = ["shop.example", "Shop.Example:8443", "[::1]:80"]
SIZES = [0, 1, 17, 4096, 65_535, 65_537, 300_000]
STATUSES = [
    *["200 OK"] * 6,
    *["200 ", "200 Fine", "201 Created", "204 No Content", "206 Partial Content", "299 Custom", "302 Found"],
    *["304 Not Modified", "401 Unauthorized", "404 Not Found", "421 Misdirected Request", "429 Too Many Requests"],
    *["500 Internal Server Error", "502 Bad Gateway", "503 Service Unavailable"],
]
SHARED_HEADERS = [
    ["Cache-Control: no-cache", "Cache-Control: no-store"],
    ["Content-Encoding: gzip"],
    ["Via: 1.1 edge"],
    ["X-Empty:"],
    ["x-lower: a,  b\tc"],
    ["X_Underscore: 1"],
    ["X-Name: Zoë"],
    ["X-Long: " + "v" * 7000],
    [f"X-Many-{number}: {number}" for number in range(60)],
]
REQUEST_HEADERS = [
    ["Accept: text/html", "Accept: */*;q=0.1"],
    ["Accept-Encoding: gzip, br"],
    ["Authorization: Bearer abc"],
    ["Cookie: a=1; b=2"],
    ["Cookie: c=3", "Cookie: d=4"],
    ['If-None-Match: "v0"'],
    ["Range: bytes=0-9"],
    ["Origin: https://app.example", "Access-Control-Request-Method: PUT"],
    ["Forwarded: for=192.0.2.1", "X-Forwarded-For: 192.0.2.1", "X-Forwarded-Proto: https"],
    ["Mesh-Owner: forged"],
]
RESPONSE_HEADERS = [
    ["Set-Cookie: a=1; Expires=Wed, 21 Oct 2037 07:28:00 GMT", "Set-Cookie: b=2; HttpOnly"],
    ["Location: http://shop.example/next?a=%20"],
    ['ETag: W/"v1"', "Vary: Accept", "Vary: Origin"],
    ["Date: Tue, 15 Nov 1994 08:12:31 GMT"],
    ["Server: shop"],
    ["Retry-After: 3"],
    ['WWW-Authenticate: Basic realm="shop"'],
    ["Keep-Alive: timeout=5"],
]
CONNECTIONS = [
    *[list[str]()] * 4,
    ["Connection: close"],
    ["Connection: keep-alive", "Keep-Alive: timeout=5"],
    ["Connection: TE", "TE: trailers"],
    ["TE: trailers"],
    ["Connection: Upgrade, HTTP2-Settings", "Upgrade: h2c", "HTTP2-Settings: AAMAAABk"],
]
METADATA = [("authorization", "Bearer abc"), ("x-empty", ""), ("x_a.b", "a,  b"), ("x-long", "v" * 3000)]
TYPES = ["application/json", "text/plain; charset=utf-8", "text/event-stream", "application/grpc-web+proto"]


@dataclass
class Exchange:
    method: str
    request: bytes
    response: bytes


@dataclass
class Call:
    metadata: list[tuple[str, str | bytes]]
    messages: list[bytes]
    # The script for `grpc_service.js`.
    response: dict[str, object]


def draw_headers(random: Random, groups: list[list[str]]) -> list[str]:
    chosen = random.sample([*SHARED_HEADERS, *groups, [f"Content-Type: {random.choice(TYPES)}"]], random.randrange(6))
    return [line for group in chosen for line in group]


def draw_body(random: Random, framing: str, may_have_trailers: bool) -> tuple[list[str], bytes]:
    """Returns the headers that frame a body, and its bytes on the wire."""
    body = random.randbytes(random.choice(SIZES))
    match framing:
        case "none":
            return [], b""
        case "length":
            return [f"Content-Length: {len(body)}"], body
        case "close":
            return ["Connection: close"], body
    size = random.randint(len(body) // 8 + 1, len(body) + 1)
    chunks = [body[start : start + size] for start in range(0, len(body), size)]
    encoded = b"".join(b"%x\r\n%b\r\n" % (len(chunk), chunk) for chunk in chunks)
    if may_have_trailers and random.random() < 0.3:
        return ["Transfer-Encoding: chunked", "Trailer: X-Sum"], encoded + b"0\r\nX-Sum: 7\r\n\r\n"
    return ["Transfer-Encoding: chunked"], encoded + b"0\r\n\r\n"


def encode_head(*lines: str) -> bytes:
    return "\r\n".join([*lines, "", ""]).encode()


def generate_http(random: Random, keeps_connection: bool = False) -> Exchange:
    """Returns an exchange whose key is the second segment of its path."""
    method = random.choice(METHODS)
    is_old = random.random() < 0.05 and not keeps_connection
    target = f"/items/k{random.choice(PATHS)}{random.choice(QUERIES)}"
    headers = [f"Host: {random.choice(HOSTS)}", *draw_headers(random, REQUEST_HEADERS)]
    connections = [lines for lines in CONNECTIONS if not keeps_connection or "Connection: close" not in lines]
    headers += [] if is_old else random.choice(connections)
    framing, body = draw_body(random, random.choice(["none", "length", "none" if is_old else "chunked"]), True)
    if body and not is_old and random.random() < 0.1:
        headers.append("Expect: 100-continue")
    request = encode_head(f"{method} {target} HTTP/1.{int(not is_old)}", *headers, *framing) + body

    status = random.choice(STATUSES)
    kinds = {"204": ["none"], "304": ["none", "length"]}.get(status[:3], ["length", "length", "chunked", "close"])
    framing, body = draw_body(random, random.choice(kinds), "TE: trailers" in headers)
    response = encode_head(f"HTTP/1.1 {status}", *draw_headers(random, RESPONSE_HEADERS), *framing)
    return Exchange(method, request, response + (b"" if method == "HEAD" or status[:3] == "304" else body))


def generate_grpc(random: Random) -> Call:
    def draw_metadata() -> dict[str, str]:
        return dict(random.sample(METADATA, random.randrange(4)))

    def draw_sizes() -> list[int]:
        return random.choices(SIZES, k=random.choice([0, 1, 1, 3]))

    trailers = {**draw_metadata(), "grpc-status": str(random.choice([0, random.randrange(17)]))}
    if trailers["grpc-status"] != "0":
        trailers |= {"grpc-message": "no caf%C3%A9", "grpc-status-details-bin": "CAU"}
    return Call(
        [*draw_metadata().items(), *[("x-trace-bin", random.randbytes(9)) for _ in range(random.randrange(3))]],
        [random.randbytes(size) for size in draw_sizes()],
        {"headers": draw_metadata(), "sizes": draw_sizes(), "trailers": trailers},
    )
