//! Fuzz target: LIBSVM and SVMlight files.

use super::{FuzzTarget, copy_seeds, table_file};

pub(super) const TARGET: FuzzTarget =
    FuzzTarget { name: "libsvm", seeds: || copy_seeds(SEEDS), tokens: TOKENS, open: || table_file::open("libsvm") };

const SEEDS: &[&[u8]] = &[
    b"+1 1:0.5 3:2\n-1 2:1e3 7:-4\n",
    b"3 qid:1 1:1 2:0.25 # first document\n0 qid:1 4:1\n\n2 qid:20 16384:9\n",
    b"0.5 0:1\r\n1.5\r\n",
    b"cat 1:nan\n1,2 2:inf\n",
];

const TOKENS: &[&str] = &[" ", ":", "\n", "#", "qid:", " 5:1", "1 9:2\n", "-", "+", ".", "e", "nan", "NA", "[1]", "2026-01-31"];
