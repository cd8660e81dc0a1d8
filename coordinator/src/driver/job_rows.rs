//! Prepared rows: the phases that resolve a job against its rows, whether or not it trains a model.

use sheaf_data_features::pipeline::expand_auto;
use sheaf_data_shards::Dataset;
use sheaf_data_shards::plan::DatasetPlan;
use sheaf_errors::ExecutionError;
use sheaf_job_spec::Job;
use sheaf_model_registry::job_result::{RecipeStep, TrainingRecipe};

use super::job_stages::{ExpandedJob, ResolvedJob};
use super::{JobDriver, profile, split};
use crate::driver::job_report::JobReportBuilder;

/// The prepared rows of a job, and the plan that produced them.
pub(super) struct JobRows {
    pub plan: DatasetPlan,
    pub dataset: Dataset,
    /// For a forecast, the series from which the rows were derived.
    pub series: Option<Box<(DatasetPlan, Dataset)>>,
}

impl JobRows {
    /// Resolves the parts of the split that depend on the rows.
    pub async fn resolve(&self, driver: &mut JobDriver, submitted: &Job) -> Result<ResolvedJob, ExecutionError> {
        Ok(ResolvedJob(Box::new(split::resolve_split(driver, submitted, &self.plan, &self.dataset).await?)))
    }

    /// Profiles the columns, and warns about missing history.
    pub async fn profile(
        &self,
        driver: &mut JobDriver,
        ResolvedJob(job): &ResolvedJob,
        report: &mut JobReportBuilder,
    ) -> Result<(), ExecutionError> {
        report.profile = profile::profile_columns(driver, job, &self.plan, &self.dataset).await?;
        profile::report_missing_history(driver, job, &report.profile);
        Ok(())
    }

    /// Expands `auto` according to the profile in the report.
    pub fn expand(
        &self,
        driver: &mut JobDriver,
        ResolvedJob(job): ResolvedJob,
        report: &JobReportBuilder,
    ) -> Result<ExpandedJob, ExecutionError> {
        let expanded = expand_auto(&job, &self.plan.schema, &report.profile.columns).map_err(ExecutionError::job)?;
        let Some(expanded) = expanded else { return Ok(ExpandedJob(job)) };
        crate::jobs::validate::search::check(&expanded.job, &self.plan)?;
        expanded.warnings.iter().for_each(|warning| driver.warn(warning));
        Ok(ExpandedJob(Box::new(expanded.job)))
    }
}

/// Describes the tables, the split and the feature steps for the job result. It omits paths, because reports are often
/// shared.
pub(super) fn describe_recipe(job: &Job) -> TrainingRecipe {
    TrainingRecipe {
        tables: job.tables.iter().filter(|table| table.sql.is_none()).map(|table| table.name.clone()).collect(),
        target: job.columns.target.clone(),
        target_transform: job.columns.target_transform,
        split: split::describe_split(job),
        steps: job.all_steps().map(|step| RecipeStep { name: step.name.clone(), arguments: step.args.clone() }).collect(),
    }
}
