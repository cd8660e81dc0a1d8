"""Delivery of alerts to a mock webhook on loopback."""

import json

import pandas as pd
from mock_server import mock_server
from program import Case


class Alerts(Case):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        rows = pd.DataFrame({"x": range(400), "y": [float(i % 7) for i in range(400)]})
        cls.train("m", rows, columns={"target": "y"}, train={"algorithm": "linear_regression"}, monitor=True)
        rows.assign(x=rows.x + 1000).to_parquet(cls.folder / "drifted.parquet")

    def alert(self, options, statuses):
        """Makes the drift check fail for the first time since it passed, and returns the webhook's requests."""
        self.sheaf("monitor m --table rows=m.parquet --workers 1")
        with mock_server(lambda _: (statuses.pop(0), {}, b"")) as (url, requests):
            done = self.sheaf(f"monitor m --table rows=drifted.parquet --workers 1 --alerts {url} {options}", [8])
        return requests, done.stderr.decode()

    def test_alertmanager_format_is_retried_after_429(self):
        requests, _ = self.alert("--alerts-format alertmanager --alerts-authorization secret", [429, 200])
        self.assertEqual([request.headers["authorization"] for request in requests], ["secret"] * 2)
        [alert] = json.loads(requests[1].body)
        self.assertEqual(set(alert), {"labels", "annotations", "startsAt"})
        self.assertEqual(alert["labels"], {"alertname": "limit_broken", "subject": "m@1", "service": "sheaf"})

    def test_text_format_is_not_retried_after_400(self):
        [request], stderr = self.alert("--alerts-format text", [400])
        self.assertEqual(list(json.loads(request.body)), ["text"])
        self.assertIn("rejected the alert with 400", stderr)
