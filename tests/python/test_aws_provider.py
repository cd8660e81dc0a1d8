"""The smallest cluster of the provider `aws` and its preflight checks, against moto."""

import platform

from aws_case import AwsCase
from simulated_hosts import isolate_this_process, repeating

setUpModule = isolate_this_process


class AwsLaunch(AwsCase):
    def test_a_job_runs_on_a_new_instance_and_down_leaves_nothing(self):
        before = self.count_resources()
        self.file["coordinators"]["count"] = 1
        self.file["workers"] |= {"max": 1, "idle": "1h"}
        connections = """[\n{"name": "crm", "driver": "it's-absent", "uri": "$dummy"}]"""
        self.ssm.put_parameter(Name="/team/connections", Type="SecureString", Value=connections)
        self.file["aws"]["connections_parameter"] = "/team/connections"
        self.enterContext(repeating(self.aws.update_hosts))
        self.up(self.file, "--no-trial")
        self.assertEqual(self.list_workers(), [])
        self.check_job("s3://lake/data/rows.csv")
        self.assertEqual(len(self.list_workers()), 1)
        # This error shows that both the coordinator and the worker have the connection.
        preview = self.sheaf("data head connection://crm/t --remote", codes=(1,))
        self.assertIn("ADBC driver `it's-absent`", preview.stderr)
        self.check_role("ec2:RunInstances")
        self.down()
        self.assertEqual(self.count_resources(), before)

    def build_program(self, glibc):
        """Links an executable that needs a version of glibc, whichever this machine has."""
        script = f"""echo 'GLIBC_{glibc} {{ f; }};' >versions
            echo 'void f(void) {{}}' | cc -xc - -nostdlib -shared -fPIC -Wl,--version-script=versions -o library.so
            echo 'void f(void); void _start(void) {{ f(); }}' | cc -xc - -xnone ./library.so -nostdlib -o program"""
        self.run_program("sh", "-ec", script)

    def test_mismatches_are_found_before_anything_is_created(self):
        before = self.count_resources()
        own, other = ("m7i.large", "m7g.large")[:: 1 if platform.machine() == "x86_64" else -1]
        self.file["coordinators"]["type"] = own
        self.file["workers"]["types"] = [own]
        del self.file["aws"]["image"]
        self.build_program("2.35")
        self.refuse("aws", {}, "needs glibc 2.35, but the image al2023")
        self.build_program("2.34")
        (self.folder / "partial").write_bytes((self.folder / "program").read_bytes()[:-100])
        self.refuse("aws", {"program": "partial"}, "not a complete Linux executable")
        self.refuse("coordinators", {"type": other}, "is built for")
        self.refuse("workers", {"types": ["m7i.2xlarg"]}, "no instance type `m7i.2xlarg`")
        self.refuse("workers", {"types": [own, other]}, f"{other} has an")
        self.refuse("workers", {"memory": "9GiB"}, "has only 8192 MiB")
        self.refuse("workers", {"setup": ["true " * 4000]}, "EC2 accepts 16384")
        self.refuse("aws", {"disk_gib": 1}, "needs a larger disk")
        self.refuse("aws", {"key_name": "absent"}, "`aws.key_name`")
        self.refuse("aws", {"security_groups": ["sg-1"]}, "no group with the ID")
        self.refuse("aws", {"instance_profile": "absent"}, "`aws.instance_profile`")
        self.refuse("aws", {"policies": ["arn:aws:iam::123456789012:policy/absent"]}, "`aws.policies`")
        self.refuse("aws", {"kms_keys": ["alias/lake"]}, "the ARN of a key")
        self.refuse("aws", {"tags": {"sheaf-cluster": "another"}}, "is reserved")
        self.refuse("aws", {"read_only": ["s3://lake/database"]}, "not an allowed location")
        self.assertEqual(self.count_resources(), before)
