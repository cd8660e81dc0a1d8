"""A cluster with a web UI, and an API client that checks every response against the OpenAPI description."""

import contextlib
import http.client
import json
import re
import subprocess
import tempfile
import unittest
from functools import partial
from pathlib import Path
from urllib.parse import urlsplit

import jsonschema
import numpy as np
import pandas as pd
from program import PROGRAM
from standing_cluster import StandingCluster

WEB = Path(__file__).parents[2] / "crates/cluster-ui/web"
OPENAPI = json.loads((WEB / "openapi.json").read_text())
MAX_PAGE_BYTES = 500_000
MARKUP = "<b id=markup>text</b>"


class ApiClient:
    def __init__(self, url, token="", tls=None):
        self.url, self.token, self.tls = url, token, tls

    @classmethod
    def from_link(cls, link):
        url, secret = link.split("/#secret=")
        return cls(url, cls(url).call("/session", {"secret": secret})["token"])

    def send(self, path, body=None, method="GET", headers=None):
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": "application/json"} | (headers or {})
        connect = partial(http.client.HTTPSConnection, context=self.tls) if self.tls else http.client.HTTPConnection
        with contextlib.closing(connect(urlsplit(self.url).netloc, timeout=300)) as connection:
            connection.request(method, path, None if body is None else json.dumps(body), headers)
            response = connection.getresponse()
            return response, response.read()

    def call(self, path, body=None, status=200, method=None, headers=None):
        method = method or ("GET" if body is None else "POST")
        response, content = self.send(f"/api/v1{path}", body, method, headers)
        assert response.status == status and len(content) <= MAX_PAGE_BYTES, (path, response.status, content[:2000])
        described = OPENAPI["components"]["responses"]["Error"]
        if status == 200:
            [route] = (r for r in OPENAPI["paths"] if re.fullmatch(re.sub(r"{\w+}", "[^/]+", r), urlsplit(path).path))
            described = OPENAPI["paths"][route][method.lower()]["responses"]["200"]
        schema = described["content"]["application/json"]["schema"] | {"components": OPENAPI["components"]}
        jsonschema.Draft202012Validator(schema).validate(value := json.loads(content))
        return value


class UiCluster(StandingCluster):
    def start(self, line):
        return super().start(f"{line} --ui 127.0.0.1:0" if line.startswith("coordinator") else line)

    def find_links(self):
        """Returns the sign-in link of each coordinator."""

        def read():
            links = re.findall(r"web UI: (\S+#secret=\w+)", (self.root / "log").read_text())
            return len(links) == len(self.coordinators) and links

        return self.wait_until(read, "the links")


class UiCase(unittest.TestCase):
    """Two jobs have published `demo@1` and `demo@2`. `api` is an administrator's client, and `viewer` a viewer's."""

    @classmethod
    def setUpClass(cls):
        cls.folder = Path(cls.enterClassContext(tempfile.TemporaryDirectory())).resolve()
        rng = np.random.default_rng(50)
        rows = pd.DataFrame({"a": rng.normal(size=4000), "b": rng.normal(size=4000)})
        cls.rows = rows.assign(y=(rows.a - rows.b + rng.logistic(size=4000) > 0).astype(int))
        cls.rows.to_parquet(cls.folder / "rows.parquet", row_group_size=1000)
        cls.cluster = cluster = cls.enterClassContext(UiCluster(cls.folder))
        cluster.add_worker("")
        [cls.link] = cluster.find_links()
        cls.api = ApiClient.from_link(cls.link)
        cluster.run("roles grant vera viewer --namespace '*'")
        cls.viewer = ApiClient(cls.api.url, cluster.ask("tokens create --user vera")["token"])
        files = [cls.write_job(name, trees, publish={"model": "demo"}) for name, trees in (("small", 2), ("large", 6))]
        cls.runs = [cluster.finish(cluster.submit(file)) for file in files]

    @classmethod
    def write_job(cls, name, trees, **sections):
        job = {
            "version": 1,
            "name": name,
            "tables": {"t": "rows.parquet"},
            "columns": {"target": "y"},
            "split": {"by": "random", "test": 0.2, "validation": 0.2},
            "train": {"algorithm": "gradient_boosting", "objective": "binary", "trees": trees, "max_leaves": 4},
            "evaluate": {"metrics": ["log_loss", "auc"]},
        }
        (cls.folder / f"{name}.yaml").write_text(json.dumps(job | sections))
        return f"{name}.yaml"

    def start_ui(self, *options):
        return self.start_server("ui", "--listen", "127.0.0.1:0", *options)

    def start_server(self, *arguments):
        """Runs a command until the end of the test, and returns the link that it prints."""
        command = [PROGRAM, *arguments]
        server = self.enterContext(
            subprocess.Popen(command, cwd=self.folder, env=self.cluster.environment, stdout=subprocess.PIPE, text=True)
        )
        self.addCleanup(server.terminate)
        return next(line.split()[-1] for line in server.stdout if line.startswith("web UI"))
