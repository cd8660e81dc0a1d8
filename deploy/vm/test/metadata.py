"""A mock of three clouds' metadata services on loopback, for tests/tests/cloud_deployment.rs.

`metadata.py PORT FOLDER`: fails until FOLDER/calm is there, and gives notice once FOLDER/notice is.
"""

import json
import sys
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from socketserver import TCPServer

FOLDER = Path(sys.argv[2])


def azure_events(notice):
    events = [("Preempt", ["group_10"]), ("Freeze", ["group_1"])] + notice * [("Preempt", ["group_2", "group_1"])]
    return json.dumps({"Events": [{"EventType": kind, "Resources": names} for kind, names in events]}, indent=1)


def answer(request, headers):
    if not (FOLDER / "calm").exists():
        return 503, "starting"
    notice = (FOLDER / "notice").exists()
    if request == "PUT /latest/api/token" and headers["X-aws-ec2-metadata-token-ttl-seconds"]:
        return 200, "session"
    if request == "GET /latest/meta-data/spot/instance-action" and headers["X-aws-ec2-metadata-token"] == "session":
        return (200, '{"action": "terminate", "time": "2026-01-01T00:00:00Z"}') if notice else (404, "")
    if request == "GET /computeMetadata/v1/instance/preempted" and headers["Metadata-Flavor"] == "Google":
        return 200, "TRUE" if notice else "FALSE"
    if request.startswith("GET /metadata/instance/compute/name?api-version=") and headers["Metadata"] == "true":
        return 200, "group_1"
    if request.startswith("GET /metadata/scheduledevents?api-version=") and headers["Metadata"] == "true":
        return 200, azure_events(notice)
    return 401, ""


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        status, text = answer(f"{self.command} {self.path}", self.headers)
        self.send_response(status)
        self.end_headers()
        self.wfile.write(text.encode())

    do_PUT = do_GET


TCPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
