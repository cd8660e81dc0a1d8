//! Fuzz target: delimited text, with detection of its encoding, delimiter, header and types.

use super::{FuzzTarget, copy_seeds, table_file};

pub(super) const TARGET: FuzzTarget =
    FuzzTarget { name: "delimited", seeds: || copy_seeds(SEEDS), tokens: TOKENS, open: || table_file::open("csv") };

const SEEDS: &[&[u8]] = &[
    b"id,price,ok,day,note\n1,2.5,true,2026-01-31,plain\n2,NA,False,2026-02-01,\"a, \"\"b\"\"\nc\"\n3,-1e3,,,\n",
    b"sep=;\r\ntown;amount;day\r\nGraz;1.234,5;31.01.2026\r\nLinz;0,25;1.2.2026\r\n",
    b"\xef\xbb\xbfa\ta\t\tat\n007\t1,200,300\t(3.5)\t1/31/2026 9:30 PM\n12\t4\t2.25-\t2/1/2026 10:00:15.5+02:00\n",
    b"k|at|text\n1|2026-01-31T09:30:00Z|\"said \\\"hi\\\" twice\"\n2|9999-12-31 23:59:59|$3.50\n",
    b"a b c d\n1 2 3 4\n5 6 7 8.5\n",
    b"name;n\n'x;y';18123456789012340001\nz;+7\nTotal;9\n",
    b"Sales of 2026\n\nid,x\n1,2\n2,3\n",
    b"\xff\xfei\0d\0,\0x\0\n\x001\0,\x002\0\n\0",
    b"at\n2026-01-31 09:30:00\n2262-01-01 00:00:00\n",
    b"day\n2026-01-31\n1999-12-01\n",
    b"x\n1.5\n-2\n",
];

const TOKENS: &[&str] = &[
    ",",
    ";",
    "\t",
    "|",
    " ",
    "\"",
    "\"\"",
    "'",
    "\\",
    "\\\"",
    "\n",
    "\r",
    "\r\n",
    "a,",
    "sep=",
    "NA",
    "nan",
    "inf",
    "-",
    "+",
    ".",
    "e",
    ":",
    "/",
    "T",
    "Z",
    " PM",
    "+02:00",
    " UTC",
    "0000",
    "60",
    "(",
    ")",
    "$",
    "%",
    "\u{2212}",
    "１",
    "true",
    "5 Mar 2026",
];
