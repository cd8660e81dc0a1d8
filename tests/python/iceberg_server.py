"""SeaweedFS on loopback, as an S3 server with an Iceberg REST catalog. The catalog does not check signatures."""

import contextlib
import json

import requests
from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from iceberg_peer import KEYS
from pyiceberg.catalog.rest import RestCatalog
from seaweedfs import start_server


@contextlib.contextmanager
def start_seaweedfs(directory):
    """Yields the URLs of the S3 server and of the catalog, which has the table bucket `lake`."""
    directory.mkdir()
    keys = {"accessKey": KEYS["access_key"], "secretKey": KEYS["secret_key"]}
    identity = {"name": "dummy", "credentials": [keys], "actions": ["Admin"]}
    (directory / "s3.json").write_text(json.dumps({"identities": [identity]}))

    def create_bucket(s3_address, catalog_address):
        headers = {"content-type": "application/x-amz-json-1.1"}
        request = AWSRequest("PUT", f"http://{s3_address}/buckets", headers, json.dumps({"name": "lake"}))
        S3SigV4Auth(Credentials(*keys.values()), "s3tables", KEYS["region"]).add_auth(request)
        requests.get(f"http://{catalog_address}/v1/config", timeout=60)
        return requests.put(request.url, request.data, headers=dict(request.headers), timeout=60).ok

    with start_server(directory, create_bucket, ["-s3.config=s3.json"]) as addresses:
        yield tuple(f"http://{address}" for address in addresses)


def connect_peer(endpoint, uri):
    """Returns pyiceberg's client of the catalog, after creating the namespace `sales`."""
    properties = {
        "rest.sigv4-enabled": "true",
        "rest.signing-region": KEYS["region"],
        "rest.signing-name": "s3",
        "s3.endpoint": endpoint,
        # The first write waits for new volumes, which takes longer than pyarrow's 3 seconds on a busy machine.
        "s3.request-timeout": "60",
        "client.region": KEYS["region"],
        "client.access-key-id": KEYS["access_key"],
        "client.secret-access-key": KEYS["secret_key"],
    }
    catalog = RestCatalog("lake", uri=uri, prefix="lake", **properties)
    catalog.create_namespace("sales")
    return catalog
