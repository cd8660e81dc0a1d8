"""The smallest cluster of the provider `aws`, its preflight checks, roles and rules, against moto."""

import platform
import re

from aws_case import AwsCase
from mock_aws import error_response
from simulated_hosts import isolate_this_process, repeating
from werkzeug import Response

setUpModule = isolate_this_process
KEY = "arn:aws:kms:us-east-1:123456789012:key/"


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

    def list_resources(self, kind, effect, action):
        """Returns the resource of each statement of a role that names an action."""
        statements = self.read_policy(kind)[1]
        return [item["Resource"] for item in statements if item["Effect"] == effect and action in item["Action"]]

    def test_keys_rules_and_connections_follow_the_account(self):
        self.file["coordinators"]["count"] = 1
        self.file["aws"] |= {"clients": ["203.0.113.7/24"], "connections_parameter": "/team/connections"}
        parameter = {"Name": "/team/connections", "Type": "SecureString", "Overwrite": True}
        self.ssm.put_parameter(**parameter, Value="[]")
        self.aws.default_disk_key = f"{KEY}account"
        actions = []
        denied = set()

        def answer(action, parameters, execute):
            actions.append(action)
            self.assertNotIn("WithDecryption", parameters)
            if action in denied:
                return error_response(403, "UnauthorizedOperation")
            if action == "DescribeSnapshots":
                return Response(f"<r><snapshotSet><item><kmsKeyId>{KEY}image</kmsKeyId></item></snapshotSet></r>")
            if action == "DescribeImages":
                text = re.sub("<encrypted>.*?</encrypted>", "", execute().text)
                return Response(text.replace("<ebs>", "<ebs><encrypted>true</encrypted>"))
            return execute()

        def list_settings():
            [instance] = self.list_coordinators()
            return re.findall(rb'SHEAF_EXTERNAL_REVISION="(\w+)"', self.aws.user_data[instance.id])

        self.aws.intercept = answer
        output = self.apply().stderr
        self.assertIn("AWSServiceRoleForEC2Spot", output)
        self.assertEqual(
            self.list_resources("coordinator", "Allow", "kms:CreateGrant"), [f"{KEY}account", f"{KEY}image"]
        )
        # SSM's reference asks for a denial on every ancestor.
        [paths] = self.list_resources("worker", "Deny", "ssm:GetParametersByPath")
        cluster = re.search(r"ID is (\S+)", output)[1]
        self.assertEqual([arn.split(":parameter")[1] for arn in paths], ["/", f"/{cluster}", f"/{cluster}/"])
        # EC2 would list the block in this form, whichever it was given.
        self.assertIn("'203.0.113.0/24'", str(self.ec2.describe_security_groups()))

        # An operator's policy for Sheaf 0.5 may lack these actions.
        [first] = list_settings()
        denied |= {"GetEbsDefaultKmsKeyId", "DescribeSnapshots", "GetParameter"}
        output = self.apply().stderr
        for text in ("`aws.disk_kms_key`", "the key of `aws.image`", "whether the parameter /team/connections has"):
            self.assertRegex(output, f"warning: .*{text}")

        denied.clear()
        self.ssm.put_parameter(**parameter, Value="[ ]")
        self.apply()
        self.assertNotIn(list_settings(), ([], [first]))
        self.assertNotIn("RevokeSecurityGroupIngress", actions)

    def test_a_gateway_endpoint_serves_only_its_route_tables(self):
        vpc = self.ec2.describe_vpcs()["Vpcs"][0]["VpcId"]
        gateway = self.ec2.create_internet_gateway()["InternetGateway"]["InternetGatewayId"]
        subnets = []
        for number, service in enumerate(["s3", "dynamodb"]):
            subnet = self.ec2.create_subnet(
                VpcId=vpc, CidrBlock=f"172.31.20{number}.0/24", AvailabilityZone="us-east-1a"
            )
            subnets.append(subnet["Subnet"]["SubnetId"])
            table = self.ec2.create_route_table(VpcId=vpc)["RouteTable"]["RouteTableId"]
            self.ec2.associate_route_table(RouteTableId=table, SubnetId=subnets[-1])
            self.ec2.create_route(RouteTableId=table, DestinationCidrBlock="0.0.0.0/0", GatewayId=gateway)
            endpoint = {"ServiceName": f"com.amazonaws.us-east-1.{service}", "VpcEndpointType": "Gateway"}
            self.ec2.create_vpc_endpoint(VpcId=vpc, RouteTableIds=[table], **endpoint)

        self.file["coordinators"]["count"] = 1
        message = f"workers in {subnets[1]} get no public address, so they cannot reach S3"
        self.refuse("aws", {"subnets": subnets[::-1]}, message)
        self.file["aws"]["subnets"] = subnets
        self.assertIn(f"warning: {message}", self.apply().stderr)
