"""A bucket with multipart uploads whose requests a test can delay or break, and a cluster whose store is in it."""

import contextlib
import json
import re
import secrets
import socket
import struct
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, unquote, urlsplit

from directory_bucket import DirectoryBucket, compute_etag
from mock_server import Request
from standing_cluster import StandingCluster

RESET = "reset the connection"
LOSE_REPLY = "apply the request, and then reset the connection"


class UploadBucket(DirectoryBucket):
    """As in S3, an upload can be completed only once, and only if each part but the last has 5 MiB."""

    def __init__(self, directory):
        super().__init__(directory)
        self.uploads = {}
        self.allows_copies = True

    def __call__(self, request):
        url = urlsplit(request.path)
        query = dict(parse_qsl(url.query, keep_blank_values=True))
        if "uploads" in query:
            self.uploads[upload := secrets.token_hex(8)] = {}
            return 200, {}, f"<Result><UploadId>{upload}</UploadId></Result>".encode()
        if "uploadId" not in query:
            return super().__call__(request)

        with self.lock:
            if query["uploadId"] not in self.uploads:
                return 404, {}, b"<Error><Code>NoSuchUpload</Code></Error>"
            if "x-amz-copy-source" in request.headers:
                return self.copy_part(request.headers, self.uploads[query["uploadId"]], query["partNumber"])
            if request.method == "PUT":
                self.uploads[query["uploadId"]][query["partNumber"]] = request.body
                return 200, {"etag": '"part"'}, b""
            parts = self.uploads.pop(query["uploadId"])
            if request.method == "DELETE":
                return 204, {}, b""
            parts = [parts[number] for number in re.findall(r"<PartNumber>(\d+)", request.body.decode())]
            if any(len(part) < 5 << 20 for part in parts[:-1]):
                return 400, {}, b"<Error><Code>EntityTooSmall</Code></Error>"
            content = b"".join(parts)
            file = self.directory / unquote(url.path).removeprefix("/lake/")
            self.put(file, Request("PUT", url.path, {}, content))
            return 200, {}, f"<Result><ETag>{compute_etag(file)}</ETag></Result>".encode()

    def copy_part(self, headers, parts, number):
        if not self.allows_copies:
            return 403, {}, b"<Error><Code>AccessDenied</Code></Error>"
        first, last = map(int, headers["x-amz-copy-source-range"].removeprefix("bytes=").split("-"))
        source = self.directory / unquote(headers["x-amz-copy-source"]).removeprefix("lake/")
        parts[number] = source.read_bytes()[first : last + 1]
        return 200, {}, b"<CopyPartResult><ETag>&quot;part&quot;</ETag></CopyPartResult>"

    def put(self, file, request):
        status, headers, body = super().put(file, request)
        return 412 if status == 412 else 200, headers, body


class FaultyHandler(BaseHTTPRequestHandler):
    def answer(self):
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        request = Request(self.command, self.path, self.headers, body)
        fault = self.server.choose_fault(request)
        reply = None if fault == RESET else self.server.bucket(request)
        if fault:
            self.connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            socket.close(self.connection.detach())
            return

        status, headers, body = reply
        # The client may have given up.
        with contextlib.suppress(ConnectionError):
            self.send_response(status)
            for name, value in {"content-length": len(body), **headers}.items():
                self.send_header(name, str(value))
            self.end_headers()
            self.wfile.write(b"" if self.command == "HEAD" else body)

    do_GET = do_HEAD = do_POST = do_PUT = do_DELETE = answer

    def log_message(self, *_):
        pass


class FaultyServer(ThreadingHTTPServer):
    """Serves `directory` as the bucket `lake`. `choose_fault` may block, and returns a fault or `None`."""

    request_queue_size = 128

    def __init__(self, directory):
        super().__init__(("127.0.0.1", 0), FaultyHandler)
        self.bucket = UploadBucket(directory)
        self.choose_fault = lambda request: None
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def refuse_connections(self, seconds):
        """Stops listening, and starts again on the same port after some time. Open connections stay."""
        self.shutdown()
        self.socket.close()
        self.socket = socket.socket()
        self.server_bind()

        def resume():
            self.server_activate()
            self.serve_forever()

        threading.Timer(seconds, resume).start()

    def __exit__(self, *error):
        self.shutdown()
        super().__exit__(*error)


class BucketCluster(StandingCluster):
    """A cluster whose store is `s3://lake/store`, and whose outputs may be under `s3://lake/data`."""

    def __init__(self, directory, server, options="", **variables):
        """`server` is a `FaultyServer`, or the URL of another one."""
        super().__init__(directory, options=options, checkpoint_every="1h")
        endpoint = server if isinstance(server, str) else f"http://127.0.0.1:{server.server_port}"
        store = {"prefix": "s3://lake", "endpoint": endpoint, "allow_http": True}
        self.variables = variables | {"SHEAF_STORES": json.dumps([store | {"access_key": "a", "secret_key": "b"}])}

    def start(self, line):
        self.environment |= self.variables
        return super().start(
            re.sub(r"(--store|--allow) store", r"\1 s3://lake/store", line) + " --allow s3://lake/data"
        )

    def read_log(self):
        return (self.root / "log").read_text()
