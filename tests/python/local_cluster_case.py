"""A base class for tests that change a cluster whose coordinator runs on this machine."""

import os
import signal

from managed_cluster import ManagedClusterCase, wait_for
from processes import read_command_lines
from test_cluster_up import find_free_port


class LocalClusterCase(ManagedClusterCase):
    def setUp(self):
        super().setUp()
        self.workers = {"max": 1, "threads": 1, "memory": "512MiB"}
        self.coordinators = {"port": find_free_port()}
        self.file = {"provider": "local", "allow": ["shared/data"]}
        self.file |= {"workers": self.workers, "coordinators": self.coordinators}

    def find_processes(self, role):
        lines = read_command_lines().items()
        return [pid for pid, words in lines if words[1:2] == [role] and str(self.folder) in " ".join(words)]

    def kill_coordinator(self):
        os.kill(int((self.home / "coordinator.pid").read_text()), signal.SIGKILL)
        wait_for(lambda: not self.find_processes("coordinator"))

    def read_maximum(self):
        return self.ask("cluster status")["autoscaler"]["max_workers"]

    def down(self):
        super().down()
        self.assertEqual(self.find_processes("coordinator") + self.find_processes("worker"), [])
