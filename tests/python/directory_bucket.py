"""The part of S3's protocol that small tables need, over a local directory that other tools can read."""

import hashlib
import re
import threading
from urllib.parse import parse_qsl, unquote, urlsplit


class DirectoryBucket:
    """A handler for `mock_server`. It applies every commit to a Delta log, and then answers with a gateway timeout."""

    def __init__(self, directory):
        self.directory, self.lock, self.lost_replies = directory, threading.Lock(), 0
        self.parts = {}

    def __call__(self, request):
        url = urlsplit(request.path)
        key = unquote(url.path).removeprefix("/lake").lstrip("/")
        query = dict(parse_qsl(url.query, keep_blank_values=True))
        with self.lock:
            if "uploads" in query or "uploadId" in query:
                return self.upload(key, query, request)
            if request.method == "POST":
                return self.delete(re.findall("<Key>(.*?)</Key>", request.body.decode()))
            if request.method == "DELETE":
                return self.delete([key])
            if request.method == "PUT":
                return self.put(self.directory / key, request)
            return self.get(self.directory / key, request) if key else self.list(dict(parse_qsl(url.query)))

    def upload(self, key, query, request):
        """Starts, continues, completes or aborts a multipart upload."""
        if "uploads" in query:
            upload = len(self.parts)
            self.parts[str(upload)] = {}
            return 200, {}, f"<Result><UploadId>{upload}</UploadId></Result>".encode()
        parts = self.parts[query["uploadId"]]
        if request.method == "PUT":
            parts[int(query["partNumber"])] = request.body
            return 200, {"etag": '"part"'}, b""
        if request.method == "DELETE":
            return 204, {}, b""
        file = self.directory / key
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(b"".join(parts[number] for number in sorted(parts)))
        return 200, {}, f"<Result><ETag>{compute_etag(file)}</ETag></Result>".encode()

    def delete(self, keys):
        for key in keys:
            (self.directory / key).unlink(missing_ok=True)
        deleted = "".join(f"<Deleted><Key>{key}</Key></Deleted>" for key in keys)
        return 200, {}, f"<DeleteResult>{deleted}</DeleteResult>".encode()

    def put(self, file, request):
        if "if-none-match" in request.headers and file.exists():
            return 412, {}, b""
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(request.body)
        is_commit = file.match("_delta_log/*.json")
        self.lost_replies += is_commit
        return 504 if is_commit else 200, {"etag": compute_etag(file)}, b""

    def get(self, file, request):
        if not file.is_file():
            return 404, {}, b""
        content = file.read_bytes()
        headers = {"etag": compute_etag(file), "last-modified": "Thu, 01 Jan 2026 00:00:00 GMT"}
        if "range" not in request.headers:
            return 200, headers, content
        first, last = request.headers["range"].removeprefix("bytes=").split("-")
        part = slice(int(first), int(last) + 1 if last else None) if first else slice(-int(last), None)
        start, end, _ = part.indices(len(content))
        return 206, headers | {"content-range": f"bytes {start}-{end - 1}/{len(content)}"}, content[part]

    def list(self, query):
        root = self.directory / query.get("prefix", "")
        entries = []
        for path in root.glob("*" if "delimiter" in query else "**/*"):
            key = str(path.relative_to(self.directory))
            if path.is_file() and key > query.get("start-after", ""):
                entries.append(
                    f"<Contents><Key>{key}</Key><Size>{path.stat().st_size}</Size><ETag>{compute_etag(path)}</ETag>"
                    "<LastModified>2026-01-01T00:00:00Z</LastModified></Contents>"
                )
            elif path.is_dir() and "delimiter" in query:
                entries.append(f"<CommonPrefixes><Prefix>{key}/</Prefix></CommonPrefixes>")
        return 200, {}, f"<ListBucketResult>{''.join(sorted(entries))}</ListBucketResult>".encode()


def compute_etag(file):
    return f'"{hashlib.sha256(file.read_bytes()).hexdigest()[:32]}"'
