"""The provider `command` with the examples in `deploy/providers`, against a real Slurm and a real SSH server."""

import shutil
from pathlib import Path

from managed_cluster import EXAMPLES, PROGRAM, SMALL_WORKERS, ManagedClusterCase, read_example, wait_for
from simulated_hosts import SEARCH_PATH, isolate_this_process

SLURM_SETTINGS = """ClusterName=test
SlurmctldHost=localhost(127.0.0.1)
AuthType=auth/munge
AuthInfo=socket=/run/munge.socket
ProctrackType=proctrack/linuxproc
SelectType=select/cons_tres
SlurmdParameters=config_overrides
StateSaveLocation=/run/slurm-state
SlurmdSpoolDir=/run/slurm-spool
NodeName=localhost NodeAddr=127.0.0.1 CPUs=16 RealMemory=65536
PartitionName=all Nodes=ALL Default=YES
"""


def setUpModule():
    has_tools = all(shutil.which(name, path=SEARCH_PATH) for name in ("slurmctld", "slurmd", "sbatch", "sshd"))
    assert has_tools, "install slurmctld, slurmd, slurm-client and openssh-server"
    isolate_this_process(needs_real_root=True)


class CommandProvider(ManagedClusterCase):
    def adapt_example(self, name, **environment):
        shutil.copy(EXAMPLES / f"{name}.sh", self.folder)
        # This name must reach the workers unchanged.
        file = read_example(name) | {"store": "Ada's $store", "allow": [str(self.data)]}
        file["coordinators"]["host"] = "127.0.0.1"
        file["workers"] |= SMALL_WORKERS | {"setup": [f"touch '{self.folder}/set up'"]}
        file["command"]["environment"] |= {"SHEAF_PROGRAM": PROGRAM, **environment}
        return file

    def count_workers(self):
        return self.run_program("ps", "-A", "-ww", "-o", "args").stdout.count(f"{PROGRAM} worker")

    def check_scaling(self, file):
        """Runs a job on the empty cluster, and then asks for three workers where two fit."""
        self.up(file, "--no-trial")
        self.assertEqual(self.count_workers(), 0)
        self.check_job()
        self.assertTrue((self.folder / "set up").exists())
        wait_for(lambda: self.count_workers() == 0)
        file["workers"] |= {"min": 3, "max": 3}
        self.up(file, "--no-trial")
        self.wait_for_workers(2)

    def test_slurm(self):
        (self.folder / "slurm.conf").write_text(SLURM_SETTINGS)
        self.environment["SLURM_CONF"] = str(self.folder / "slurm.conf")
        self.run_program("mungekey", "--keyfile=/run/munge.key")
        files = [f"--{kind}-file=/run/munge.{kind}" for kind in ("key", "pid", "seed")]
        self.start_server("munged", "--foreground", "--force", "--socket=/run/munge.socket", *files)
        wait_for(Path("/run/munge.socket").exists)
        self.start_server("slurmctld", "-D")
        self.start_server("slurmd", "-D")
        wait_for(lambda: "idle" in self.run_program("sinfo").stdout)
        self.run_program("sbatch", "--hold", "--job-name=another.w-1", "--wrap=true")
        self.check_scaling(self.adapt_example("slurm"))
        self.down()
        self.assertEqual(self.run_program("squeue", "--noheader", "--format=%j").stdout, "another.w-1\n")
        self.assertEqual(self.count_workers(), 0)

    def test_ssh(self):
        key = self.folder / "key"
        self.run_program("ssh-keygen", "-t", "ed25519", "-N", "", "-f", key)
        (self.folder / "known_hosts").write_text(f"127.0.0.* {key.with_suffix('.pub').read_text()}")
        settings = ["ListenAddress=127.0.0.2", "ListenAddress=127.0.0.3", f"AuthorizedKeysFile={key}.pub"]
        settings += ["StrictModes=no", f"SetEnv=HOME={self.folder}"]
        Path("/run/sshd").mkdir()
        self.start_server(shutil.which("sshd"), "-De", "-f/dev/null", "-h", key, *(f"-o{item}" for item in settings))
        wait_for(Path("/run/sshd.pid").exists)
        options = f"-F none -i {key} -o IdentitiesOnly=yes -o UserKnownHostsFile={self.folder}/known_hosts"
        # The first host is down.
        hosts = "127.0.0.4 127.0.0.2 127.0.0.3"
        self.check_scaling(
            self.adapt_example("ssh", SSH_HOSTS=hosts, SSH_OPTIONS=options, SSH_DIRECTORY=str(self.folder))
        )
        wait_for(lambda: "already has a worker" in (self.home / "coordinator.log").read_text())
        self.down()
        self.assertEqual(self.count_workers(), 0)

    def test_a_broken_command_is_reported_before_anything_starts(self):
        file = self.adapt_example("slurm")
        for command, message in [
            (["./missing"], "failed to run"),
            (["sh", "-c", "echo no queue >&2; exit 3"], "`command.list` failed (exit status: 3): no queue"),
            (["echo", "JOBID NAME"], "one launch ID per line"),
            (["sleep", "1000"], "did not end within 3s"),
        ]:
            file["command"] |= {"list": command, "timeout": "3s"}
            self.assertIn(message, self.up(file, codes=(1, 2)).stderr)
            self.sheaf("cluster down --yes", codes=(3,))
