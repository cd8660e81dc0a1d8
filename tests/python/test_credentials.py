"""Cloud credentials, against mock object stores and token services on loopback."""

import datetime
import ipaddress
import json
import os
import re
import ssl
import subprocess
from urllib.parse import parse_qs

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from mock_server import mock_server
from program import PROGRAM, Case

CSV = b"x\n1\n2\n3\n"
EXPIRY = "2999-01-01T00:00:00Z"
ASSUMED_ROLE = f"""<AssumeRoleWithWebIdentityResponse><AssumeRoleWithWebIdentityResult><Credentials>
<AccessKeyId>ASSUMED</AccessKeyId><SecretAccessKey>s</SecretAccessKey><SessionToken>t</SessionToken>
<Expiration>{EXPIRY}</Expiration></Credentials></AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>"""


def serve_object(request, authorization):
    """Serves one CSV file to requests whose Authorization header matches the pattern."""
    if not re.search(authorization, request.headers.get("authorization", "")):
        return 403, {}, b"<Error><Code>AccessDenied</Code></Error>"
    if "list" in request.path:
        return 200, {}, b"<ListBucketResult></ListBucketResult>"
    headers = {"etag": '"1"', "last-modified": "Thu, 01 Jan 2026 00:00:00 GMT"}
    if wanted := re.fullmatch(r"bytes=(\d+)-(\d*)", request.headers.get("range", "")):
        first, last = int(wanted[1]), min(int(wanted[2] or len(CSV)), len(CSV) - 1)
        return 206, {**headers, "content-range": f"bytes {first}-{last}/{len(CSV)}"}, CSV[first : last + 1]
    return 200, headers, CSV


class Credentials(Case):
    def read(self, location, **variables):
        """Reads a file with only the given variables, so that no real credentials or endpoints are in reach."""
        environment = {"PATH": os.environ["PATH"], "HOME": str(self.folder), **variables}
        command = [PROGRAM, "data", "schema", location, "-o", "json"]
        return subprocess.run(command, env=environment, cwd=self.folder, capture_output=True, text=True, timeout=120)

    def assert_read(self, done):
        self.assertEqual(done.returncode, 0, done.stderr)
        self.assertEqual(json.loads(done.stdout)["rows"], 3)

    def assert_rejected(self, done, *messages):
        self.assertNotEqual(done.returncode, 0)
        for message in messages:
            self.assertIn(message, done.stderr)

    def file(self, name, text):
        (self.folder / name).write_text(text)
        return str(self.folder / name)

    def private_tls(self):
        """Returns a server context with a self-signed certificate for 127.0.0.1, and the certificate's file."""
        key, now = ec.generate_private_key(ec.SECP256R1()), datetime.datetime.now(datetime.timezone.utc)
        name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "mock")])
        day = datetime.timedelta(days=1)
        builder = x509.CertificateBuilder(name, name, key.public_key(), 1, now - day, now + day)
        address = x509.SubjectAlternativeName([x509.IPAddress(ipaddress.ip_address("127.0.0.1"))])
        certificate = builder.add_extension(address, critical=False).sign(key, hashes.SHA256())
        pem = serialization.Encoding.PEM
        bundle = self.file("ca.pem", certificate.public_bytes(pem).decode())
        private = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(bundle, self.file("key.pem", private.decode()))
        return context, bundle

    def test_web_identity_with_a_private_ca_and_a_config_file_without_keys(self):
        def respond(request):
            if "AssumeRoleWithWebIdentity" in request.path:
                return 200, {}, ASSUMED_ROLE.encode()
            return serve_object(request, r"Credential=ASSUMED/\d+/eu-north-1/s3")

        tls, bundle = self.private_tls()
        with mock_server(respond, tls) as (url, requests):
            done = self.read(
                "s3://lake/t.csv",
                AWS_ENDPOINT_URL=url,
                AWS_ENDPOINT_URL_STS=url,
                AWS_METADATA_ENDPOINT=url,
                AWS_CA_BUNDLE=bundle,
                AWS_CONFIG_FILE=self.file("config", "[default]\nregion = eu-north-1\n"),
                AWS_ROLE_ARN="arn:aws:iam::1:role/reader",
                AWS_WEB_IDENTITY_TOKEN_FILE=self.file("token", "pod-token"),
            )
        self.assert_read(done)
        self.assertIn("WebIdentityToken=pod-token", requests[0].path)

    def test_errors_name_the_missing_setting(self):
        with mock_server(lambda request: serve_object(request, "Credential=")) as (url, _):
            self.assert_rejected(self.read("s3://lake/t.csv", AWS_ENDPOINT_URL=url), "AWS_ALLOW_HTTP=true")
            plain = {"AWS_ENDPOINT_URL": url, "AWS_ALLOW_HTTP": "true"}
            self.assert_rejected(self.read("s3://lake/t.csv", **plain), "was not signed", "credentials: role")
            empty = self.file("empty.pem", "")
            self.assert_rejected(self.read("s3://lake/t.csv", **plain, AWS_CA_BUNDLE=empty), "no PEM certificate")

    def test_google_external_account(self):
        def respond(request):
            if request.path == "/identity":
                return 200, {}, json.dumps({"id_token": "from-url"}).encode()
            if request.path == "/sts":
                subject = parse_qs(request.body.decode())["subject_token"][0]
                return 200, {}, json.dumps({"access_token": f"for-{subject}", "expires_in": 600}).encode()
            if request.path == "/impersonate":
                token = request.headers["authorization"].removeprefix("Bearer ")
                return 200, {}, json.dumps({"accessToken": f"account-{token}", "expireTime": EXPIRY}).encode()
            return serve_object(request, expected)

        with mock_server(respond) as (url, requests):

            def read(**fields):
                account = {"type": "external_account", "audience": "pool", "subject_token_type": "jwt", **fields}
                store = {"prefix": "gs://lake", "endpoint": url, "allow_http": True, "credentials": "environment"}
                key = self.file("account.json", json.dumps({**account, "token_url": f"{url}/sts"}))
                variables = {"SHEAF_STORES": json.dumps([store]), "GOOGLE_APPLICATION_CREDENTIALS": key}
                return self.read("gs://lake/t.csv", **variables)

            expected = "^Bearer for-from-file$"
            self.assert_read(read(credential_source={"file": self.file("oidc", "from-file\n")}))
            self.assertEqual([request.path for request in requests].count("/sts"), 1, "the token is cached")

            expected = "^Bearer account-for-from-url$"
            source = {"url": f"{url}/identity", "format": {"type": "json", "subject_token_field_name": "id_token"}}
            self.assert_read(read(credential_source=source, service_account_impersonation_url=f"{url}/impersonate"))

            self.assert_rejected(read(credential_source={"executable": {"command": "x"}}), "are not supported")

    def test_abfss_names_the_container_and_the_account(self):
        place = "abfss://box@mine.dfs.core.windows.net"
        with mock_server(lambda request: serve_object(request, "^SharedKey mine:")) as (url, requests):
            stores = [{"prefix": place, "endpoint": url, "allow_http": True, "access_key": "a2V5"}]
            self.assert_read(self.read(f"{place}/day/t.csv", SHEAF_STORES=json.dumps(stores)))
        self.assertIn("/box/day/t.csv", [request.path for request in requests])
