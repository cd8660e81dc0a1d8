"""Writes data/policies.parquet: synthetic motor insurance policies whose claim counts follow a known Poisson model.

pip install numpy==2.4.6 pyarrow && python make_data.py
"""

from pathlib import Path

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

TARGET = Path(__file__).parent / "data" / "policies.parquet"
ROWS = 12_000


def main() -> None:
    """Samples the policies and their claims. The fuel has no effect."""
    random = np.random.default_rng(7)
    exposure = np.minimum(random.integers(1, 19, ROWS), 12) / 12
    driver_age = random.integers(18, 80, ROWS)
    vehicle_age = random.integers(0, 16, ROWS)
    power = 5 * np.round(random.lognormal(np.log(18), 0.35, ROWS)).astype(np.int64)
    area = random.choice(["rural", "suburban", "urban"], ROWS, p=[0.35, 0.4, 0.25])
    log_rate = -3.8 + 0.7 * (driver_age < 25) - 0.03 * vehicle_age + 0.4 * np.log(power)
    log_rate += 0.2 * (area == "suburban") + 0.5 * (area == "urban")
    columns = {
        "policy": np.arange(1, ROWS + 1),
        "year": np.repeat([2022, 2023, 2024, 2025], ROWS // 4),
        "exposure": exposure,
        "driver_age": driver_age,
        "vehicle_age": vehicle_age,
        "power_kw": power,
        "area": area,
        "fuel": random.choice(["diesel", "petrol"], ROWS),
        "claims": random.poisson(exposure * np.exp(log_rate)),
    }
    TARGET.parent.mkdir(exist_ok=True)
    pq.write_table(pa.table(columns), TARGET, compression="zstd", use_dictionary=list(columns)[1:])


if __name__ == "__main__":
    main()
