"""Plain DataFusion in one process."""

from datafusion import SessionConfig, SessionContext
from processes import CORES

from queries.task import Task, train


def run(task: Task) -> list[float]:
    context = SessionContext(SessionConfig().with_target_partitions(CORES))
    for name, path in task.tables.items():
        (context.register_csv if path.endswith(".csv") else context.register_parquet)(name, path)
    if task.workload.kind == "train":
        return train(context.sql(task.sql).to_arrow_table())
    if task.workload.kind == "profile":
        summary = {row["describe"]: row["amount"] for row in context.sql(task.sql).describe().to_pylist()}
        return [summary[name] for name in ("count", "mean", "max")]

    partitions = f"PARTITIONED BY ({task.workload.partition_by})" if task.workload.partition_by else ""
    options = f"OPTIONS (compression '{task.compression.replace('zstd', 'zstd(1)')}')"
    context.sql(f"COPY ({task.sql}) TO '{task.output}' STORED AS PARQUET {partitions} {options}").collect()
    return []
