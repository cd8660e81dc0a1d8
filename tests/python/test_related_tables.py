"""`sheaf init` on related tables: links, generated features and the other guesses."""

import datetime
import json
import re

import numpy as np
import pandas as pd
import requests
import yaml
from program import Case

KEPT_SECTIONS = ("version", "name", "tables", "point_in_time", "prepare")
START = pd.Timestamp("2025-01-01", tz="UTC")


def generate_shop(seed=0, customers=500):
    """Returns five tables. A customer leaves after bad reviews, which are two joins away, or in a risky region."""
    random = np.random.default_rng(seed)
    regions = pd.DataFrame({"region_id": range(12), "risk": random.normal(size=12)})
    people = pd.DataFrame({"id": range(customers), "region_id": random.integers(0, 12, customers)})
    count = 20 * customers
    orders = pd.DataFrame(
        {
            "order_id": range(count),
            "customer_id": random.integers(0, customers, count),
            "at": START + pd.to_timedelta(random.integers(0, 400 * 86400, count), "s"),
            "amount": random.gamma(2, 20, count).round(2),
            "gift": random.random(count) < 0.2,
        }
    )
    reviews = orders[["order_id"]].assign(
        written=orders["at"] + pd.Timedelta(days=3), stars=random.integers(1, 6, count)
    )
    days = [START + pd.Timedelta(days=day) for day in range(100, 400, 25)]
    labels = people[["id"]].rename(columns={"id": "customer_id"}).merge(pd.DataFrame({"day": days}), how="cross")
    recent = labels.merge(orders.merge(reviews))
    recent = recent[(recent["written"] < recent["day"]) & (recent["written"] >= recent["day"] - pd.Timedelta(days=90))]
    stars = labels.merge(recent.groupby(["customer_id", "day"], as_index=False)["stars"].mean(), how="left")["stars"]
    risk = regions["risk"].to_numpy()[people["region_id"].to_numpy()[labels["customer_id"]]]
    labels["left"] = (3 - stars.fillna(3) + risk / 2 + random.normal(0, 0.4, len(labels)) > 0.5).astype(int)
    return {"orders": orders, "reviews": reviews, "customers": people, "regions": regions, "labels": labels}, stars


class Proposals(Case):
    @classmethod
    def propose(cls, name, target, **tables):
        (cls.folder / name).mkdir()
        for table, rows in tables.items():
            rows.to_parquet(cls.folder / name / f"{table}.parquet", index=False)
        paths = " ".join(f"{name}/{table}.parquet" for table in tables)
        done = cls.sheaf(f"init {paths} --target {target} --to {name}/job.yaml")
        assert b"warning" not in done.stderr, done.stderr
        return (cls.folder / name / "job.yaml").read_text()


class Shop(Proposals):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.tables, cls.stars = generate_shop()
        cls.text = cls.propose("shop", "left", **cls.tables)

    def prepare(self, name, **replaced):
        options = ""
        for table, rows in replaced.items():
            rows.to_parquet(self.folder / "shop" / f"{name}-{table}.parquet", index=False)
            options += f" --table {table}=shop/{name}-{table}.parquet"
        job = {key: value for key, value in yaml.safe_load(self.text).items() if key in KEPT_SECTIONS}
        (self.folder / "shop" / f"{name}.yaml").write_text(json.dumps(job | {"write": {"prepared": f"{name}/"}}))
        self.sheaf(f"run shop/{name}.yaml{options}")
        return pd.read_parquet(self.folder / "shop" / name).sort_values(["customer_id", "day"], ignore_index=True)

    def test_features_two_joins_away_are_found_and_equal_those_of_pandas(self):
        rows = self.prepare("features")
        self.assertEqual(len(rows), len(self.tables["labels"]))
        self.assertIn("risk", rows)
        (column,) = [name for name in rows if re.fullmatch(r"reviews\w*_mean_stars_90d", name)]
        np.testing.assert_allclose(rows[column], self.stars, rtol=1e-12)
        result = self.ask("run shop/job.yaml --set train.trees=40")
        self.assertGreater(result["metrics"]["test"]["auc"], 0.88)

    def test_rows_without_a_target_are_scored_but_not_trained_on(self):
        labels = self.tables["labels"][::5].astype({"left": "Int64"})
        labels.iloc[:10, -1] = None
        text = self.propose("gaps", "left", **self.tables | {"labels": labels})
        self.assertIn("point_in_time", text)
        self.assertEqual(self.ask("run gaps/job.yaml --set train.trees=5")["rows"]["prepared"], len(labels) - 10)
        with self.served("labels@latest") as url:
            rows = [{"customer_id": 7, "day": "2025-09-01T00:00:00"}]
            answer = requests.post(f"{url}/invocations", json=rows, timeout=120).json()
        self.assertGreater(answer["predictions"][0]["probability"], 0, answer)

    def test_no_feature_reads_the_future(self):
        cutoff = START + pd.Timedelta(days=250)
        orders, reviews = self.tables["orders"].copy(), self.tables["reviews"].copy()
        orders.loc[orders["at"] >= cutoff, ["amount", "gift", "customer_id"]] = [1e6, True, 7]
        reviews.loc[reviews["written"] >= cutoff, "stars"] = 99
        before, after = self.prepare("before"), self.prepare("after", orders=orders, reviews=reviews)
        is_early = before["day"] <= cutoff
        pd.testing.assert_frame_equal(before[is_early], after[is_early], check_exact=True)
        self.assertFalse(before.equals(after))

    def test_the_job_and_the_model_do_not_depend_on_the_cluster_in_full_tier(self):
        paths = " ".join(f"shop/{table}.parquet" for table in self.tables)
        self.sheaf(f"init {paths} --target left --to shop/again.yaml --threads 1")
        self.assertEqual((self.folder / "shop" / "again.yaml").read_text(), self.text)
        options = ["--workers 3", "--set checks=[no_look_ahead]"]
        hashes = {self.ask(f"run shop/job.yaml {option}")["model"]["sha256"] for option in options}
        self.assertEqual(len(hashes), 1)


class Guesses(Proposals):
    def test_a_lookup_by_two_columns_and_counts_of_rows_without_times(self):
        random = np.random.default_rng(1)
        prices = pd.DataFrame([(s, p) for s in range(8) for p in range(9)], columns=["store_id", "product_id"])
        prices["price"] = random.uniform(1, 9, len(prices))
        cases = prices.sample(600, replace=True, random_state=1).assign(case_id=range(600))
        notes = pd.DataFrame({"case_id": random.integers(0, 600, 2400), "kind": random.choice(["it's", "b"], 2400)})
        counts = notes[notes["kind"] == "it's"].groupby("case_id").size().reindex(cases["case_id"], fill_value=0)
        cases["cost"] = cases.pop("price") + 2 * counts.to_numpy()
        text = self.propose("costs", "cost", notes=notes, cases=cases, prices=prices, unrelated=prices[["price"]])
        self.assertIn("unrelated.parquet is not used", text)
        self.assertGreater(self.ask("run costs/job.yaml --set train.trees=100")["metrics"]["test"]["r2"], 0.9)

    def test_events_of_an_entity_with_two_ids(self):
        random = np.random.default_rng(6)
        accounts = pd.DataFrame([(b, a) for b in range(20) for a in range(30)], columns=["branch_id", "account_id"])
        labels = accounts.assign(y=random.normal(size=600))
        payments = labels.loc[labels.index.repeat(4)].rename(columns={"y": "amount"})
        payments["amount"] += random.normal(0, 0.3, 2400)
        days = START + pd.to_timedelta(random.integers(0, 100, 2400), "D") + pd.Timedelta(hours=1)
        timed = {"labels": labels.assign(at=days[:600] + pd.Timedelta(days=100)), "payments": payments.assign(at=days)}
        for name, tables in {"totals": {"labels": labels, "payments": payments}, "history": timed}.items():
            with self.subTest(name):
                self.propose(name, "y", **tables)
                self.assertGreater(self.ask(f"run {name}/job.yaml --set train.trees=60")["metrics"]["test"]["r2"], 0.8)

    def test_a_lookup_by_time_although_both_tables_number_their_sensors(self):
        random = np.random.default_rng(7)
        weather = pd.DataFrame({"at": pd.date_range(START, periods=300, freq="h"), "sun": random.random(300)})
        power = weather.merge(pd.DataFrame({"sensor_id": range(3)}), how="cross").assign(a=1.5, b=2.5, c=3.5)
        power["y"] = power.pop("sun") + random.normal(0, 0.1, 900)
        text = self.propose("solar", "y", power=power, weather=weather.assign(sensor_id=99))
        self.assertIn('LEFT JOIN "weather" ON "power"."at" = "weather"."at"', text)

    def test_a_single_row_that_arises_hours_later_is_not_joined(self):
        random = np.random.default_rng(4)
        times = START + pd.to_timedelta(np.arange(300), "D")
        visits = pd.DataFrame({"visit_id": range(300), "at": times, "x": random.random(300), "y": random.random(300)})
        bills = pd.DataFrame({"visit_id": range(300), "sent": times + pd.Timedelta(hours=2)})
        bills["total"] = visits["y"] + random.normal(0, 0.2, 300)
        self.assertIn("bills.parquet is not used", self.propose("later", "y", visits=visits, bills=bills))

    def test_dates_nulls_and_placeholders_among_the_times_do_not_reveal_the_future(self):
        random = np.random.default_rng(5)
        times = pd.Series(START + pd.to_timedelta(random.integers(100, 400, 400), "D") + pd.Timedelta(hours=9))
        labels = pd.DataFrame(
            {"customer_id": range(400), "at": times, "x": random.random(400), "y": random.random(400)}
        )
        orders = pd.DataFrame({"order_id": range(800), "customer_id": np.arange(800) // 2})
        known = orders.merge(labels)
        orders["placed"] = known["at"] - pd.Timedelta(days=30)
        hints = known[["order_id", "customer_id"]].assign(hint=known["y"] + random.normal(0, 0.2, 800))
        by_order, by_customer = hints.drop(columns="customer_id"), hints.drop(columns="order_id")
        later = known["at"] + pd.Timedelta(days=10)
        placeholder = pd.Series([datetime.date.max, *later.dt.date[1:]])
        for name, tables in {
            "same_day": {"orders": orders, "hints": by_order.assign(written=known["at"].dt.date)},
            "null": {"orders": orders, "hints": by_order.assign(written=later.mask(known["y"] > 0.8))},
            "lookup": {"hints": by_customer.assign(written=later.mask(later.index == 0))[::2]},
            "null_label_lookup": {
                "labels": labels.assign(at=times.mask(times.index == 0)),
                "hints": by_customer.assign(on=later)[::2],
            },
            "placeholder": {"hints": by_customer.assign(written=placeholder)},
            "null_label": {
                "labels": labels.assign(at=times.mask(times.index == 0)),
                "hints": by_customer.assign(on=later),
            },
        }.items():
            with self.subTest(name):
                self.assertIn("hints.parquet is not used", self.propose(name, "y", **{"labels": labels} | tables))
        tickets = by_customer.assign(opened=orders["placed"], closed=later)[::2]
        self.assertIn("`closed` may be later", self.propose("closed", "y", labels=labels, tickets=tickets))

    def test_series_become_a_forecast(self):
        weeks = pd.DataFrame({"week": pd.date_range("2024-01-01", periods=60, freq="7D").date})
        rows = pd.DataFrame([(s, p) for s in "ab" for p in range(3)], columns=["store", "product_id"]).merge(
            weeks, how="cross"
        )
        rows["units"] = np.random.default_rng(2).poisson(40, len(rows))
        job = yaml.safe_load(self.propose("series", "units", sales=rows.drop(index=100)))
        self.assertEqual((job["forecast"]["frequency"], job["columns"]["group"]), ("week", ["store", "product_id"]))
        self.assertIn("mase", self.ask("run series/job.yaml")["metrics"]["test"])

    def test_leaks_and_empty_columns_are_ignored_and_text_is_used_beside_a_number(self):
        random = np.random.default_rng(3)
        is_broken, price = random.random(800) < 0.4, random.uniform(0, 10, 800)
        filler = [" ".join(f"w{word}" for word in random.integers(0, 50, 4)) for _ in range(800)]
        status = np.where(is_broken & (price > 4), "attrited", "existing")
        rows = pd.DataFrame(
            {
                "review": np.where(is_broken, "arrived broken ", "works well ") + np.array(filler),
                "price": price,
                "left_on": pd.Series(START + pd.to_timedelta(price, "D")).where(status == "attrited"),
                "unused": np.nan,
                "status": status,
            }
        )
        job = yaml.safe_load(self.propose("text", "status", reviews=rows))
        self.assertEqual((job["columns"]["positive"], job["columns"]["ignore"]), ("attrited", ["left_on", "unused"]))
        self.assertGreater(self.ask("run text/job.yaml --set train.trees=30")["metrics"]["test"]["auc"], 0.98)
        warnings = self.ask("data profile text/reviews.parquet --target status")["warnings"]
        self.assertTrue(any("whether `left_on` is missing" in warning for warning in warnings), warnings)
