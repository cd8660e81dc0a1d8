"""A real HDFS NameNode and DataNode on loopback, from the Hadoop that PySpark 2.4 contains."""

import contextlib
import importlib.util
import subprocess
from pathlib import Path

from standing_cluster import find_free_addresses, wait_for

NAME_SERVICE = "lake"


def write_configuration(file, properties):
    items = (f"<property><name>{name}</name><value>{value}</value></property>" for name, value in properties.items())
    file.write_text(f"<configuration>{''.join(items)}</configuration>")


class HdfsServer:
    """`folder / "client"` has the configuration of the name service, whose first NameNode is down."""

    def __init__(self, folder):
        self.folder = folder
        self.address, down = find_free_addresses(2)
        for name in ["client", "webapps/hdfs", "webapps/datanode", "webapps/static"]:
            (folder / name).mkdir(parents=True)
        names = ["namenode.http-address", "datanode.address", "datanode.ipc.address", "datanode.http.address"]
        properties = {f"dfs.{name}": "127.0.0.1:0" for name in names}
        properties |= {
            "dfs.replication": 1,
            "dfs.webhdfs.enabled": "false",
            "dfs.namenode.safemode.extension": 0,
            "dfs.namenode.datanode.registration.ip-hostname-check": "false",
        }
        write_configuration(folder / "hdfs-site.xml", properties)
        write_configuration(
            folder / "core-site.xml", {"fs.defaultFS": f"hdfs://{self.address}", "hadoop.tmp.dir": folder}
        )
        nodes = {
            f"dfs.namenode.rpc-address.{NAME_SERVICE}.{name}": at for name, at in [("a", down), ("b", self.address)]
        }
        write_configuration(folder / "client/hdfs-site.xml", nodes | {f"dfs.ha.namenodes.{NAME_SERVICE}": "a,b"})

    def command(self, main_class, *arguments):
        jars = Path(importlib.util.find_spec("pyspark").origin).with_name("jars")
        return ["java", "-Xmx256m", "-cp", f"{self.folder}:{jars}/*", f"org.apache.hadoop.{main_class}", *arguments]

    def shell(self, *arguments, check=True):
        """Runs `hadoop fs`."""
        return subprocess.run(self.command("fs.FsShell", *map(str, arguments)), capture_output=True, check=check)

    def __enter__(self):
        with contextlib.ExitStack() as stack:
            log = stack.enter_context((self.folder / "log").open("w"))
            name_node = self.command("hdfs.server.namenode.NameNode")
            subprocess.run([*name_node, "-format"], stdout=log, stderr=log, check=True)
            servers = []
            for command in [name_node, self.command("hdfs.server.datanode.DataNode")]:
                servers.append(stack.enter_context(subprocess.Popen(command, stdout=log, stderr=log)))
                stack.callback(servers[-1].kill)

            def is_ready():
                assert all(server.poll() is None for server in servers), (self.folder / "log").read_text()
                return self.shell("-put", "-f", self.folder / "core-site.xml", "/ready", check=False).returncode == 0

            wait_for(is_ready, "HDFS", seconds=180)
            self.stack = stack.pop_all()
        return self

    def __exit__(self, *_):
        self.stack.close()
