"""A second operator of a cluster whose coordinator runs on the first operator's machine."""

import json
import subprocess

from local_cluster_case import LocalClusterCase
from managed_cluster import PROGRAM, wait_for


class SecondOperator(LocalClusterCase):
    def read_shared_records(self):
        return [path.read_text() for path in sorted(self.folder.glob(".sheaf/backups/_clusters/default/*.json"))]

    def test_a_coordinator_on_another_machine_is_neither_duplicated_nor_removed(self):
        self.workers["environment"] = {"PASSWORD": "hunter2"}
        self.up(self.file, "--no-trial")
        coordinator = self.find_processes("coordinator")
        self.assertIsNone(json.loads(self.read_shared_records()[-1])["holder"])
        self.assertNotRegex("".join(self.read_shared_records()), "hunter2|PRIVATE KEY")

        with self.as_second_operator():
            for command in ["up cluster.yaml", "up cluster.yaml --restore", "down cluster.yaml --yes"]:
                self.assertIn(str(self.home), self.sheaf(f"cluster {command}", codes=(2,)).stderr)
        self.assertEqual(self.find_processes("coordinator"), coordinator)

        self.down()
        with self.as_second_operator():
            self.sheaf("cluster down cluster.yaml --yes", codes=(3,))
            self.addCleanup(subprocess.run, [PROGRAM, "cluster", "down", "--yes"], env=self.environment, cwd="/")
            self.assertIn("new, empty cluster", self.sheaf("cluster up cluster.yaml --no-trial").stdout)

    def test_a_second_command_leaves_a_running_one_alone(self):
        # The trial job holds the first command until the file exists.
        self.workers["setup"] = [f"until [ -e {self.folder}/go ]; do sleep 0.1; done"]
        self.write_cluster_file(self.file)
        first = self.start_server(PROGRAM, "cluster", "up")
        wait_for(lambda: self.find_processes("coordinator"))
        with self.as_second_operator():
            self.assertIn("is changing the cluster", self.sheaf("cluster up", codes=(1,)).stderr)
        (self.folder / "go").touch()
        self.assertEqual(first.wait(timeout=300), 0)
        self.down()
