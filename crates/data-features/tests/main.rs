//! The integration tests of `data-features`, linked as one binary. A new file needs a `mod` line here.

mod fitting;
mod support;

mod categories;
mod confinement;
mod dataset;
mod delta_transactions;
mod features;
mod features_fitted;
mod features_reference;
mod formats;
mod in_place;
mod multiclass;
mod planning;
mod ranking_groups;
mod s3_datasets;
mod score;
