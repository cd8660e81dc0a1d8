"""The public tables of the benchmark, and the rule that holds out a third of them.

Each list was fixed before any system ran on it. Do not change it in response to a result. Adding or renaming a table
can change which tables are held out.
"""

import hashlib
from dataclasses import dataclass, replace
from typing import Literal

from sources import ADULT, AMAZON, MAMMOGRAPHY, PHONEME, POLLUTION, Csv, RDataset, common_dataset

Task = Literal["binary", "multiclass", "regression"]
SPACES = r"\s+"


@dataclass(frozen=True)
class Table:
    source: RDataset | Csv
    target: str
    task: Task
    credit: str
    # Row identifiers, free text, redundant columns, and columns that leak the target, separated by spaces.
    drop: str = ""
    # Numeric columns that are codes of categories, separated by spaces.
    codes: str = ""
    # Whether results on the table had already influenced Sheaf's design or defaults when the list was fixed.
    used_before: bool = False
    # The column whose groups are divided between training and test. It is not a feature.
    group: str = ""
    # The numeric column whose latest values are the test rows. It is also a feature.
    time: str = ""
    # How often each training row of the rarest class occurs.
    copies: int = 1


# A class is rare if it has less than a fifth of an equal share of the rows. A table has many categories if one of its
# columns has more than 1,000, and it is large if it has more than 250,000 rows.
KINDS = {
    "binary": {
        "adult": Table(Csv(ADULT), "c14", "binary", "R. Kohavi and B. Becker, from US Census data; UCI"),
        "credit": Table(
            RDataset("modeldata", "credit_data"), "Status", "binary", "G. Sanchez, CreditScoring", used_before=True
        ),
        "german": Table(
            common_dataset("classification/german/german.data.txt", SPACES), "c20", "binary", "H. Hofmann; UCI"
        ),
        "phoneme": Table(Csv(PHONEME), "c5", "binary", "D. Van Cappel, ESPRIT project ROARS"),
        "cells": Table(
            RDataset("modeldata", "cells"),
            "class",
            "binary",
            "Hill, LaPan, Li and Haney (2007)",
            drop="case",
            used_before=True,
        ),
        "vote": Table(
            RDataset("stevedata", "TV16"),
            "votetrump",
            "binary",
            "Cooperative Congressional Election Study 2016",
            drop="uid",
        ),
    },
    "binary, rare class": {
        "abalone": Table(
            common_dataset("classification/abalone19/abalone19.dat"),
            "c8",
            "binary",
            "Marine Research Laboratories, Taroona; KEEL",
        ),
        "caravan": Table(
            RDataset("ISLR", "Caravan"),
            "Purchase",
            "binary",
            "Sentient Machine Research, CoIL Challenge 2000",
            codes="MOSTYPE MOSHOOFD",
            used_before=True,
        ),
        "cran": Table(
            RDataset("modeldata", "check_times"), "status", "binary", "CRAN's package checks", drop="package check_time"
        ),
        "lending": Table(RDataset("modeldata", "lending_club"), "Class", "binary", "Lending Club"),
        "mammography": Table(Csv(MAMMOGRAPHY), "c6", "binary", "Woods et al. (1993)"),
        "thyroid": Table(
            common_dataset("classification/hypothyroid/hypothyroid.data.txt"),
            "c0",
            "binary",
            "Garvan Institute and R. Quinlan; UCI",
        ),
    },
    "multiclass": {
        "chile": Table(RDataset("carData", "Chile"), "vote", "multiclass", "FLACSO Chile", used_before=True),
        "happiness": Table(
            RDataset("wooldridge", "happiness"),
            "happy",
            "multiclass",
            "General Social Survey; J. Wooldridge",
            drop="vhappy",
        ),
        "landsat": Table(
            common_dataset("classification/satimage/sat.trn.txt", SPACES), "c36", "multiclass", "A. Srinivasan; UCI"
        ),
        "leaves": Table(
            RDataset("modeldata", "leaf_id_flavia"),
            "species",
            "multiclass",
            "Lakshika and Talagala (2021), from the Flavia images",
            drop="apex base shape denate_edge lobed_edge smooth_edge toothed_edge undulate_edge",
            used_before=True,
        ),
        "segment": Table(
            common_dataset("classification/segment/segment.dat"),
            "c19",
            "multiclass",
            "Vision Group, University of Massachusetts; KEEL",
        ),
        "splice": Table(
            common_dataset("classification/splice/splice.dat"),
            "c60",
            "multiclass",
            "Towell, Noordewier and Shavlik, from GenBank; KEEL",
        ),
    },
    "multiclass, rare classes": {
        "birds": Table(
            RDataset("openintro", "birds"),
            "birds_struck",
            "multiclass",
            "FAA Wildlife Strike Database",
            drop="opid remarks date effect",
        ),
        "pages": Table(
            common_dataset("classification/page-blocks/page-blocks.dat"), "c10", "multiclass", "D. Malerba; KEEL"
        ),
        "rodents": Table(
            RDataset("ratdat", "complete"),
            "genus",
            "multiclass",
            "Portal Project Teaching Database",
            drop="record_id species_id species taxa",
            codes="plot_id",
        ),
        "skillcraft": Table(
            common_dataset("regression/skillcraft1/SkillCraft1_Dataset.csv", header=True),
            "LeagueIndex",
            "multiclass",
            "Thompson, Blair, Chen and Henrey (2013); UCI",
            # The three survey answers are missing for the whole top league, which gives it away.
            drop="GameID Age HoursPerWeek TotalHours",
        ),
        "wine": Table(
            common_dataset("regression/winequality_white/winequality-white.csv", ";", header=True),
            "quality",
            "multiclass",
            "Cortez et al. (2009); UCI",
        ),
        "yeast": Table(
            common_dataset("classification/yeast/yeast.data.txt", SPACES),
            "c9",
            "multiclass",
            "K. Nakai; UCI",
            drop="c0",
        ),
    },
    "classification, many categories": {
        "amazon": Table(
            Csv(AMAZON, header=True),
            "ACTION",
            "binary",
            "Amazon Employee Access Challenge",
            codes="RESOURCE MGR_ID ROLE_ROLLUP_1 ROLE_ROLLUP_2 ROLE_DEPTNAME ROLE_TITLE ROLE_FAMILY_DESC ROLE_FAMILY",
            drop="ROLE_CODE",
            used_before=True,
        ),
        "chemistry": Table(
            RDataset("mlmRev", "Chem97"),
            "score",
            "multiclass",
            "Yang, Fielding and Goldstein (2002)",
            drop="student gcsecnt",
            codes="lea school",
        ),
        "pets": Table(
            RDataset("openintro", "seattlepets"),
            "species",
            "multiclass",
            "City of Seattle",
            drop="license_number primary_breed secondary_breed",
        ),
    },
    "regression": {
        "airfoil": Table(
            common_dataset("regression/airfoil/airfoil_self_noise.dat.txt", SPACES),
            "c5",
            "regression",
            "Brooks, Pope and Marcolini, NASA; UCI",
        ),
        "ames": Table(RDataset("modeldata", "ames"), "Sale_Price", "regression", "D. De Cock (2011)", used_before=True),
        "beijing": Table(Csv(POLLUTION, header=True), "pm2.5", "regression", "Liang et al. (2015); UCI", drop="No day"),
        "communities": Table(
            common_dataset("regression/communities/communities.data"),
            "c127",
            "regression",
            "M. Redmond; UCI",
            drop="c1 c2 c3 c4",
            codes="c0",
        ),
        "computers": Table(
            common_dataset("regression/compactiv/compactiv.dat"),
            "c21",
            "regression",
            "Delve, University of Toronto; KEEL",
        ),
        "concrete": Table(
            RDataset("modeldata", "concrete"), "compressive_strength", "regression", "I. Yeh (2006)", used_before=True
        ),
        "diamonds": Table(
            RDataset("ggplot2", "diamonds"), "price", "regression", "H. Wickham, ggplot2", used_before=True
        ),
        "movies": Table(
            RDataset("ggplot2movies", "movies"),
            "rating",
            "regression",
            "IMDb",
            drop="title r1 r2 r3 r4 r5 r6 r7 r8 r9 r10",
        ),
        "wages": Table(
            RDataset("stevedata", "gss_wages"), "realrinc", "regression", "General Social Survey", codes="occ10"
        ),
    },
    "regression, many categories": {
        "colleges": Table(
            RDataset("causaldata", "scorecard"),
            "earnings_med",
            "regression",
            "College Scorecard; Urban Institute",
            drop="inst_name count_not_working count_working",
            codes="unitid",
        ),
        "doctors": Table(
            RDataset("COUNT", "rwm5yr"), "docvis", "regression", "Hilbe and Greene (2007)", drop="hospvis", codes="id"
        ),
        "lectures": Table(RDataset("lme4", "InstEval"), "y", "regression", "ETH Zurich", codes="s d dept"),
        "loans": Table(
            RDataset("openintro", "loans_full_schema"),
            "interest_rate",
            "regression",
            "Lending Club",
            drop="grade sub_grade installment loan_status balance paid_total paid_principal paid_interest "
            "paid_late_fees",
        ),
        "movielens": Table(
            RDataset("dslabs", "movielens"),
            "rating",
            "regression",
            "Harper and Konstan (2015), GroupLens",
            drop="title",
            codes="movieId userId",
        ),
        "restaurants": Table(
            RDataset("causaldata", "restaurant_inspections"), "inspection_score", "regression", "L.-A. Camus (2020)"
        ),
    },
    "large": {
        "fertility": Table(
            RDataset("AER", "Fertility"),
            "morekids",
            "binary",
            "Angrist and Evans (1998), from US Census data",
            drop="work",
        ),
        "flights": Table(
            RDataset("nycflights13", "flights"),
            "arr_delay",
            "regression",
            "US Bureau of Transportation Statistics",
            drop="year dep_time dep_delay arr_time air_time time_hour",
            codes="flight",
        ),
        "military": Table(RDataset("openintro", "military"), "gender", "binary", "US Department of Defense"),
    },
}

# The second held-out set, which was added because results on the first had led to a change of the defaults.
SECOND_SET = {
    "spam": Table(RDataset("openintro", "email"), "spam", "binary", "D. Diez, OpenIntro", drop="time"),
    "defects": Table(common_dataset("classification/kc1/kc1.arff.txt"), "c21", "binary", "NASA; PROMISE"),
    "tips": Table(RDataset("modeldata", "taxi"), "tip", "binary", "City of Chicago"),
    "mortality": Table(
        RDataset("survival", "flchain"), "death", "binary", "Dispenzieri et al. (2012)", drop="futime chapter"
    ),
    "methods": Table(
        common_dataset("classification/contraceptive/contraceptive.dat"),
        "c9",
        "multiclass",
        "National Indonesia Contraceptive Prevalence Survey 1987; KEEL",
    ),
    "pitches": Table(
        RDataset("Stat2Data", "Kershaw"),
        "Class",
        "multiclass",
        "Major League Baseball",
        drop="Outcome Result Swing Time Count ABEvent",
    ),
    "prices": Table(RDataset("Ecdat", "Computers"), "price", "regression", "T. Stengos and E. Zacharias"),
    "emissions": Table(RDataset("robustbase", "NOxEmissions"), "LNOx", "regression", "R. Locher"),
    "weather": Table(common_dataset("regression/wizmir/wizmir.dat"), "c9", "regression", "Weather of Izmir; KEEL"),
    "pupils": Table(
        RDataset("mlmRev", "egsingle"), "math", "regression", "US Sustaining Effects Study", codes="schoolid childid"
    ),
    "proteins": Table(common_dataset("regression/casp/CASP.csv", header=True), "RMSD", "regression", "P. Rana; UCI"),
}

INDEPENDENT = {name: table for tables in KINDS.values() for name, table in tables.items()} | SECOND_SET
SAVINGS = Table(RDataset("Ecdat", "SumHes"), "sr", "regression", "R. Summers and A. Heston, Penn World Table")
EARNINGS = Table(RDataset("Ecdat", "LaborSupply"), "lnwg", "regression", "J. Ziliak (1997)", codes="id")
LIFESPANS = Table(RDataset("dslabs", "gapminder"), "life_expectancy", "regression", "Gapminder")

# Tables with related rows: entities by year, time order, groups, and rows that the benchmark repeats.
RELATED = {
    "savings": SAVINGS,
    "earnings": EARNINGS,
    "savings-time": replace(SAVINGS, time="year"),
    "earnings-time": replace(EARNINGS, time="year"),
    "maths-group": Table(
        RDataset("wooldridge", "mathpnl"),
        "math7",
        "regression",
        "L. Papke; J. Wooldridge",
        codes="distid",
        group="intid",
    ),
    "anger-copies": Table(
        RDataset("lme4", "VerbAgg"), "r2", "binary", "De Boeck and Wilson (2004)", drop="resp", codes="id", copies=3
    ),
}
TOWNS = Table(
    RDataset("AER", "Municipalities"), "grants", "regression", "Dahlberg and Johansson (2000)", codes="municipality"
)
STAR = Table(RDataset("mlmRev", "star"), "math", "regression", "Project STAR", drop="read", codes="id sch tch")
RELATED_SET = {
    "lifespans": LIFESPANS,
    "towns": TOWNS,
    "lifespans-time": replace(LIFESPANS, time="year"),
    "fares-time": Table(
        RDataset("wooldridge", "airfare"), "lfare", "regression", "J. Wooldridge", drop="fare", codes="id", time="year"
    ),
    "hotel-time": Table(
        RDataset("modeldata", "hotel_rates"),
        "avg_price_per_room",
        "regression",
        "Antonio, de Almeida and Nunes (2019)",
        drop="arrival_date",
        time="arrival_date_num",
    ),
    "students-group": replace(STAR, group="id"),
    "schools-group": replace(STAR, group="sch"),
    "vaccines-copies": Table(
        RDataset("mlmRev", "guImmun"), "immun", "binary", "Rodriguez and Goldman", "kid", "mom comm", copies=3
    ),
}


def choose_held_out(tables: dict[str, Table]) -> list[str]:
    """Returns a third of the names: first those that were not used before, in the order of their SHA-256."""
    names = sorted(tables, key=lambda name: (tables[name].used_before, hashlib.sha256(name.encode()).digest()))
    return names[: len(names) // 3]


TABLES = INDEPENDENT | RELATED | RELATED_SET
HELD_OUT = {
    "first": [name for tables in KINDS.values() for name in choose_held_out(tables)],
    "second": list(SECOND_SET),
    "related": list(RELATED_SET),
}
HELD_OUT_SET_OF = {name: held_out for held_out, names in HELD_OUT.items() for name in names}
DEVELOPMENT = [name for name in TABLES if name not in HELD_OUT_SET_OF]
