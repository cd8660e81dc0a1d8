"""The provider `kubernetes` against a real API server and controller manager, with RBAC and Pod Security admission."""

from kubernetes_case import KINDS, KubernetesCase
from managed_cluster import (
    wait_for,
)
from simulated_hosts import isolate_this_process

setUpModule = isolate_this_process


class KubernetesProvider(KubernetesCase):
    def test_an_idle_cluster_stops_and_up_starts_it_again(self):
        file = self.build_file() | {"shutdown_after_idle": "50s"}
        file["coordinators"]["count"] = 1
        self.up(file)
        self.sheaf("roles grant ada viewer --namespace *")
        wait_for(lambda: not self.call("GET", "pods")["items"])
        self.up(file)
        self.assertIn("ada", self.sheaf("roles list").stdout)
        self.down()

    def test_a_job_starts_only_a_pod_of_its_pool(self):
        file = self.build_file(count=1)
        pool = file["workers"] | {"max": 1, "idle": "10m", "arguments": ["--allow-python"]}
        gpu = pool | {"gpus": 2, "pod": {"nodeSelecter": {"pool": "spot"}}}
        file["pools"] = {"gpu": gpu, "unused": pool}
        self.assertIn('unknown field "spec.nodeSelecter"', self.up(file, codes=(1,)).stderr)
        gpu["pod"] = {"nodeSelector": {"pool": "spot"}}
        self.up(file, "--no-trial")
        self.assertEqual(self.list_workers(), [])
        self.check_job("/shared/data/rows.csv", pool="gpu")
        [pod] = self.list_workers()
        [container] = pod["spec"]["containers"]
        self.assertEqual(pod["spec"]["nodeSelector"], {"pool": "spot"})
        self.assertEqual(container["resources"]["limits"]["nvidia.com/gpu"], "2")
        self.assertLessEqual({"--pool=gpu", "--gpus=0,1"}, set(container["args"]))
        self.down()

    def test_a_job_starts_a_pod_and_down_leaves_nothing(self):
        self.create_foreign_pod()
        before = self.kubectl(f"get {KINDS} --output=name")
        file = self.build_file()
        file["kubernetes"]["worker_pod"] = {"nodeSelecter": {"pool": "spot"}}
        self.assertIn('unknown field "spec.nodeSelecter"', self.up(file, codes=(1,)).stderr)
        file["kubernetes"]["worker_pod"] = {"nodeSelector": {"pool": "spot"}}
        self.up(file, "--no-trial")
        self.assertEqual(self.list_workers(), [])
        self.check_job("/shared/data/rows.csv")
        wait_for(lambda: not self.list_workers())

        # The quota admits the foreign pod, the coordinators and one of two workers.
        self.kubectl("create quota pods --hard=pods=5")
        file["workers"]["min"] = 2
        self.up(file)
        refusal = "no capacity: Kubernetes answered 403"
        wait_for(lambda: any(refusal in log.read_text() for log in self.folder.glob("pod-*/console.log")))
        self.kubectl("delete quota pods")
        self.wait_for_workers(2)
        self.assertEqual(self.list_workers()[0]["spec"]["nodeSelector"], {"pool": "spot"})
        self.assertIn("line", self.sheaf("jobs list").stdout)
        self.down()
        self.assertEqual(self.kubectl(f"get {KINDS} --output=name"), before)
        self.assertTrue((self.folder / "shared/store/models").exists())
