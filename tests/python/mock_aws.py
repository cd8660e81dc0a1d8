"""A mock of AWS on loopback: moto, behind the checks that it omits, with instances that run their user data.

Requests must match botocore's service models and its signatures. The mock also honors client tokens, returns empty
first pages, injects faults, and serves the instance metadata and consoles. A host's files belong to its root volume.
"""

import base64
import functools
import json
import logging
import re
import socket
import threading
from urllib.parse import parse_qsl

import boto3
import botocore.session
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from botocore.serialize import create_serializer
from managed_cluster import write_script
from moto.core import DEFAULT_ACCOUNT_ID
from moto.ec2 import ec2_backends
from moto.moto_server.werkzeug_app import DomainDispatcherApplication, create_backend_app
from simulated_hosts import SCRIPTS, SimulatedHost, start_thread
from werkzeug import Request, Response
from werkzeug.serving import make_server
from werkzeug.test import Client

REGION = "us-east-1"
SECRET = "dummy"
UI_URL = "https://sheaf.test:7480"
ROLE_KEYS = {"AccessKeyId": "role", "SecretAccessKey": SECRET, "Token": "dummy", "Expiration": "2100-01-01T00:00:00Z"}
IAM_LISTS = ("ListAttachedRolePolicies", "ListInstanceProfilesForRole", "ListRolePolicies")
load_model = functools.cache(botocore.session.Session().get_service_model)
# The two commands of the AWS CLI that the user data runs. A host hides `/usr/local/bin`, where Python may be.
AWS_CLI = f"""call() {{ curl -sSf --user cli:{SECRET} --aws-sigv4 "$@"; }}
[ "$1" != s3 ] || {{ call aws:amz:{REGION}:s3 "$AWS_ENDPOINT_URL/${{3#s3://}}"; exit; }}
call aws:amz:{REGION}:ssm "$AWS_ENDPOINT_URL/" -H 'X-Amz-Target: AmazonSSM.GetParameter' \\
  -H 'Content-Type: application/x-amz-json-1.1' -d '{{"WithDecryption": true, "Name": "'"$4"'"}}' |
  sed -E 's/.*"Value": ?"(([^"\\]|[\\].)*)".*/\\1\\n/; s/[\\]n/\\n/g; s/[\\]"/"/g'"""
# What cloud-init does with a boothook and with a script.
CLOUD_INIT = """cd "$HOST_FOLDER"
if grep -qx '#cloud-boothook' user-data; then sh user-data; touch has-booted; fi
systemctl default
[ ! -e var/lib/cloud/scripts/per-boot/sheaf ] || var/lib/cloud/scripts/per-boot/sheaf
[ -e has-booted ] || { touch has-booted; sh user-data; }"""


def decode(shape, fields, prefix, is_ec2):
    """Returns the value of a shape in the fields of a Query request, or None."""
    if prefix and not any(f"{name}.".startswith(prefix) for name in fields):
        return None
    if shape.type_name == "structure":
        members = {}
        for name, member in shape.members.items():
            key = member.serialization.get("queryName") or member.serialization.get("name", name)
            members[name] = decode(member, fields, f"{prefix}{key[0].upper()}{key[1:]}.", is_ec2)
        return {name: value for name, value in members.items() if value is not None}
    if shape.type_name == "list":
        prefix += "" if is_ec2 else "member."
        items = []
        while (item := decode(shape.member, fields, f"{prefix}{len(items) + 1}.", is_ec2)) is not None:
            items.append(item)
        return items
    text = fields[prefix[:-1]]
    if shape.type_name != "string":
        return json.loads(text)
    assert text in (shape.enum or [text]) and len(text) <= shape.metadata.get("max", len(text)), (prefix, text)
    return text


def check_against_model(service, request):
    """Returns the action and its parameters, from which botocore must build the same request."""
    model = load_model(service)
    if service == "ssm":
        operation = model.operation_model(request.headers["X-Amz-Target"].removeprefix("AmazonSSM."))
        parameters = json.loads(request.get_data())
        create_serializer("json").serialize_to_request(parameters, operation)
        return operation.name, parameters
    fields = dict(parse_qsl(request.get_data(as_text=True), keep_blank_values=True))
    operation = model.operation_model(fields["Action"])
    parameters = decode(operation.input_shape, fields, "", service == "ec2")
    expected = create_serializer("ec2" if service == "ec2" else "query").serialize_to_request(parameters, operation)
    assert fields == {name: str(value) for name, value in expected["body"].items()}, fields
    # The model states these limits only in its documentation.
    assert len(parameters.get("ClientToken", "")) <= 64
    assert len(base64.b64decode(parameters.get("UserData", ""))) <= 16384
    for item in parameters.get("Filters", []):
        name = re.sub("^tag:.*", "tag", item["Name"])
        assert re.search(f"<code>{name}[<:]", operation.input_shape.members["Filters"].documentation), name
    return operation.name, parameters


def check_signature(service, request):
    names, signature = re.search(r"SignedHeaders=(\S+), Signature=(\w+)", request.headers["Authorization"]).groups()
    headers = {name: request.headers[name] for name in names.split(";")}
    copy = AWSRequest("POST", request.url, headers, request.get_data())
    copy.context["timestamp"] = request.headers["X-Amz-Date"]
    signer = SigV4Auth(Credentials("any", SECRET), service, REGION)
    assert signer.signature(signer.string_to_sign(copy, signer.canonical_request(copy)), copy) == signature


def error_response(status, code):
    error = f"<Error><Code>{code}</Code><Message>injected</Message></Error>"
    return Response(f"<Response><Errors>{error}</Errors><RequestID>1</RequestID></Response>", status)


class MockAws:
    def __init__(self, folder):
        self.folder = folder
        self.moto = Client(DomainDispatcherApplication(create_backend_app))
        self.backend = ec2_backends[DEFAULT_ACCOUNT_ID][REGION]
        self.lock = threading.RLock()
        self.store_lock = threading.Lock()
        # A test replaces this function to inject faults.
        self.intercept = lambda action, parameters, execute: execute()
        self.has_spot_notice = False
        self.default_disk_key = "alias/aws/ebs"
        self.boot_variables = []
        self.role_actions = set()
        self.violations = []
        self.launches = {}
        self.user_data = {}
        # With the cache of `root_file_system`, instances boot that system instead of sharing this machine's programs.
        self.system = None
        self.hosts = {}
        logging.getLogger("werkzeug").setLevel(logging.ERROR)
        self.server = make_server("127.0.0.1", 0, Request.application(self.answer), threaded=True)
        self.url = f"http://127.0.0.1:{self.server.port}"
        start_thread(self.server.serve_forever)

    def close(self):
        for host in self.hosts.values():
            host.destroy()
        # Requests of stopped processes may still be waiting for the locks, and must not see a partly reset backend.
        with self.lock, self.store_lock:
            self.intercept = lambda action, parameters, execute: error_response(503, "Unavailable")
            self.moto.post("/moto-api/reset")
        self.server.shutdown()
        assert not self.violations, self.violations

    def client(self, service):
        keys = {"aws_access_key_id": "test", "aws_secret_access_key": SECRET}
        return boto3.client(service, REGION, endpoint_url=self.url, **keys)

    def answer(self, request):
        if request.path.endswith("/spot/instance-action"):
            return Response(status=200 if self.has_spot_notice else 404)
        if request.path.startswith("/latest/"):
            return Response(json.dumps(ROLE_KEYS) if request.path.endswith("/dummy") else "dummy")
        if request.path.startswith("/packages/"):
            files = {file.name: file for file in (self.system / "packages").iterdir()}
            if not (name := request.path.rpartition("/")[2]):
                return Response("".join(f'<a href="{name}">{name}</a>' for name in files), mimetype="text/html")
            return Response(files[name].read_bytes()) if name in files else Response(status=404)
        key, service = re.search(r"Credential=(\w+)/\d+/[\w-]+/(\w+)", request.headers["Authorization"]).groups()
        if service == "s3" or key in ("test", "cli"):
            return self.forward(request, request.get_data())
        try:
            check_signature(service, request)
            action, parameters = check_against_model(service, request)
            if key == "role":
                self.role_actions.add(f"{service}:{action}")
            with self.lock:
                return self.intercept(action, parameters, lambda: self.execute(action, parameters, request))
        except Exception as error:
            self.violations.append(error)
            return Response(repr(error), 400)

    def forward(self, request, body):
        headers = [(name, value) for name, value in request.headers if name != "Content-Length"]
        # A slow request to EC2 must not look like an outage of the store.
        with self.store_lock if "/s3/" in request.headers["Authorization"] else self.lock:
            return self.moto.open(
                request.environ["RAW_URI"], self.url, method=request.method, headers=headers, data=body, buffered=True
            )

    def execute(self, action, parameters, request):
        name = parameters.get("InstanceId")
        if action == "GetConsoleOutput":
            return self.read_console(name)
        if action == "GetEbsDefaultKmsKeyId":
            return Response(f"<{action}Response><kmsKeyId>{self.default_disk_key}</kmsKeyId></{action}Response>")
        if action in IAM_LISTS and "Marker" not in parameters:
            page = f"<{action}Result><IsTruncated>true</IsTruncated><Marker>0</Marker></{action}Result>"
            return Response(f"<{action}Response>{page}</{action}Response>")
        if action in IAM_LISTS:
            return self.forward(request, request.get_data().replace(b"&Marker=0", b""))
        if action in ("AttachVolume", "DetachVolume") or (name and parameters.keys() & {"Value", "InstanceType"}):
            assert self.backend.get_instance(name).state == "stopped", action
        if action == "AttachVolume":
            assert not self.backend.get_instance(name).block_device_mapping
            assert not self.backend.get_volume(parameters["VolumeId"]).attachment
        if action == "ModifyInstanceAttribute" and parameters.get("Attribute") == "userData":
            self.user_data[name] = base64.b64decode(parameters["Value"])
            assert len(self.user_data[name]) <= 16384
        if action == "StopInstances":
            response = self.forward(request, request.get_data())
            for name in self.hosts.keys() & parameters["InstanceIds"]:
                self.backend.get_instance(name)._state.name = "stopping"
            return response
        if action == "DescribeInstances" and "NextToken" not in parameters:
            return Response(f"<{action}Response><reservationSet/><nextToken>rest</nextToken></{action}Response>")
        if action != "RunInstances":
            return self.forward(request, request.get_data().replace(b"&NextToken=rest", b""))
        token = parameters["ClientToken"]
        if token not in self.launches:
            response = self.forward(request, request.get_data())
            assert response.status_code == 200, response.text
            self.launches[token] = parameters, response.text
            name = re.search("<instanceId>(.*?)<", response.text)[1]
            if "UserData" in parameters:
                self.user_data[name] = base64.b64decode(parameters["UserData"])
        assert self.launches[token][0] == parameters, "IdempotentParameterMismatch"
        return Response(self.launches[token][1])

    def read_console(self, name):
        log = self.folder / name / "console.log"
        lines = log.read_text().splitlines() if log.exists() else []
        text = "".join(f"[ 9.1] cloud-init[7]: {line}\r\n" for line in lines) + "[ OK ] Stopped a unit.\r\n" * 50
        output = base64.b64encode(text.encode()).decode() if lines else ""
        return Response(f"<GetConsoleOutputResponse><output>{output}</output></GetConsoleOutputResponse>")

    def list_instances(self, tag):
        with self.lock:
            running = self.backend.all_running_instances()
            return [instance for instance in running if any(item["key"] == tag for item in instance.get_tags())]

    def terminate(self, instance):
        with self.lock:
            self.backend.terminate_instances([instance.id])

    def update_hosts(self):
        """Boots new instances, shuts down stopped and terminated ones, and terminates those that have powered off."""
        running = {item.id: item for item in self.list_instances("sheaf-cluster") if item.id in self.user_data}
        for name in self.hosts.keys() - running.keys():
            state = self.backend.get_instance(name).state
            if state == "stopping":
                self.hosts[name].start("systemctl", "stop", "sheaf-coordinator.service").wait()
            self.hosts.pop(name).destroy()
            with self.lock:
                if self.backend.get_instance(name).state == "stopping":
                    self.backend.stop_instances([name])
        for name, instance in running.items():
            if name not in self.hosts:
                with self.lock:
                    if instance.state == "running":
                        self.hosts[name] = self.boot(instance)
            elif (self.folder / name / "powered-off").exists():
                self.terminate(instance)

    def boot(self, instance):
        user_data = self.user_data[instance.id].decode()
        assert set(re.findall(r"https?://[\w.:-]+", user_data)) - {UI_URL} == {self.url}
        [disk] = instance.block_device_mapping.values()
        if not (self.folder / instance.id).exists():
            (self.folder / instance.id).symlink_to(disk.volume_id)
        interface = instance.nics[0]
        host = SimulatedHost(self.folder / disk.volume_id, interface.private_ip_address, self.server.port)
        # The Elastic IP addresses of moto are loopback addresses.
        for address in self.backend.addresses:
            if address.eni is interface:
                host.forward(socket.create_server((address.public_ip, 7433)), (interface.private_ip_address, 7433))
        script = host.folder / "user-data"
        if self.system:
            script.write_text(user_data)
            host.start(SCRIPTS / "fresh-root.sh", self.system / "root", instance.id, f"{self.url}/packages")
            return host
        write_script(host.folder / "bin/aws", AWS_CLI)
        script.write_text(re.sub("/var/lib/cloud|/opt/sheaf", rf"{host.folder}\g<0>", user_data))
        host.start("env", *self.boot_variables, "sh", "-c", CLOUD_INIT)
        return host
