"""The smallest cluster of the provider `kubernetes`, against a real API server."""

from kubernetes_case import KINDS, KubernetesCase
from simulated_hosts import isolate_this_process

setUpModule = isolate_this_process


class KubernetesLaunch(KubernetesCase):
    def test_a_job_runs_in_a_new_pod_and_down_leaves_nothing(self):
        before = self.kubectl(f"get {KINDS} --output=name")
        file = self.build_file()
        file["coordinators"]["count"] = 1
        file["workers"] |= {"max": 1, "idle": "1h"}
        file["ui"] = {"url": "https://ui.example.net"}
        file["kubernetes"]["ui_service"] = {"spec": {"type": "LoadBalancer"}}
        self.up(file, "--no-trial")
        # AWS's load balancers reject any other value.
        self.assertEqual({item["spec"]["sessionAffinity"] for item in self.call("GET", "services")["items"]}, {"None"})
        self.assertEqual(self.list_workers(), [])
        self.check_job("/shared/data/rows.csv")
        [worker] = self.list_workers()
        self.assertEqual(worker["spec"]["containers"][0]["resources"]["requests"]["ephemeral-storage"], "10Gi")
        self.down()
        self.assertEqual(self.kubectl(f"get {KINDS} --output=name"), before)
