//! The integration tests of `dataflow`, linked as one binary. A new file needs a `mod` line here.

mod fitting;
mod support;

mod categories;
mod confinement;
mod dataset;
mod features;
mod features_golden;
mod features_learnt;
mod formats;
mod multiclass;
mod planning;
mod queries;
mod query;
mod score;
mod stores;
