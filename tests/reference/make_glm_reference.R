# Writes the synthetic table glm.csv, and R's summaries of it in glm.jsonl, for tests/python/test_glm*.py.
#
#   apt-get install --no-install-recommends r-base-core r-cran-mass r-cran-sandwich r-cran-statmod
#   cd tests/reference && Rscript make_glm_reference.R
#
# The committed files are from R 4.2.2, MASS 7.3.58.2, sandwich 3.0.2 and statmod 1.5.0.

set.seed(47)
n <- 150
rows <- data.frame(
  a = round(runif(n, -1, 1), 2), b = round(rnorm(n, 50, 10), 1), g = sample(c("p", "q", "r"), n, TRUE),
  w = sample(1:5, n, TRUE), o = round(runif(n, 0, 0.1), 3)
)
signal <- with(rows, 0.3 * a + 0.01 * (b - 50) + 0.2 * (g == "q") - 0.1 * (g == "r"))
mu <- 4 * exp(signal)
rows$amount <- round(rgamma(n, 5, 5 / mu), 3)
rows$count <- rnbinom(n, mu = mu, size = 3)
rows$loss <- round(rgamma(n, 2 * rpois(n, mu / 2)), 3)
rows$event <- rbinom(n, 1, plogis(3 * signal - 0.5))
rows$share <- rbinom(n, rows$w, 0.3 * exp(signal)) / rows$w
write.csv(rows, "glm.csv", row.names = FALSE, quote = FALSE)

to_json <- function(value) {
  join <- function(parts) paste(parts, collapse = ", ")
  if (is.list(value)) return(sprintf("{%s}", join(sprintf('"%s": %s', names(value), sapply(value, to_json)))))
  if (length(value) > 1) return(sprintf("[%s]", join(sapply(value, to_json))))
  if (is.null(value) || is.na(value)) return("null")
  if (is.character(value)) sprintf('"%s"', value) else if (is.logical(value)) tolower(value) else sprintf("%.10g", value)
}

make_family <- function(train) {
  switch(train$family,
    gamma = Gamma(make.link(train$link)),
    tweedie = statmod::tweedie(train$variance_power, c(log = 0, identity = 1, sqrt = 0.5, inverse = -1)[[train$link]]),
    negative_binomial = MASS::negative.binomial(train$theta, make.link(train$link)),
    get(train$family)(make.link(train$link))
  )
}

# Fits one model and prints its summary. The remaining arguments are the keys of Sheaf's `train` section.
record <- function(name, target, ..., weighted = TRUE) {
  train <- list(...)
  has_intercept <- !isFALSE(train$fit_intercept)
  data <- if (weighted) rows else transform(rows, w = 1, o = 0)
  formula <- reformulate(c("a", "b", "g", "offset(o)"), target, has_intercept)
  control <- glm.control(1e-13, 200)
  means <- rep(mean(data[[target]]), n)
  if (train$family == "negative_binomial" && is.null(train$theta)) {
    fit <- do.call(MASS::glm.nb, list(formula, data, data$w, mustart = means, link = train$link, control = control))
  } else {
    # `glm` stops on the deviance, when only half of the digits have converged. Each restart adds an iteration.
    for (restart in 1:30) {
      fit <- glm(formula, make_family(train), data, w, mustart = means, control = control)
      means <- fitted(fit)
    }
  }
  stopifnot(fit$converged)
  has_dispersion <- train$family %in% c("gaussian", "gamma", "tweedie")
  result <- summary(fit, dispersion = if (!has_dispersion) 1)
  table <- coef(result)
  margin <- qt(0.975, if (has_dispersion) fit$df.residual else Inf) * table[, 2]
  columns <- c(list(target = target), if (weighted) list(weight = "w", offset = "o"))
  terms <- list(
    name = sub("^g", "g=", tolower(rownames(table))), estimate = table[, 1], standard_error = table[, 2],
    robust_standard_error = sqrt(diag(sandwich::sandwich(fit))), statistic = table[, 3], p_value = table[, 4],
    lower = table[, 1] - margin, upper = table[, 1] + margin
  )
  statistics <- list(
    family = train$family, link = train$link, statistic = substr(colnames(table)[3], 1, 1), rows = nobs(fit),
    dispersion = result$dispersion, theta = c(fit$theta, train$theta), deviance = fit$deviance,
    residual_df = fit$df.residual, null_deviance = fit$null.deviance, null_df = fit$df.null, aic = fit$aic
  )
  writeLines(to_json(list(name = name, train = train, columns = columns, terms = terms, statistics = statistics)))
}

# Records every link with weights and an offset. The first link is also recorded without them, and without an intercept.
record_links <- function(name, target, links, ...) {
  for (link in links) record(paste0(name, "-", link), target, link = link, ...)
  record(paste0(name, "-unweighted"), target, link = links[1], ..., weighted = FALSE)
  record(paste0(name, "-no-intercept"), target, link = links[1], fit_intercept = FALSE, ...)
}

sink("glm.jsonl")
power_links <- c("log", "identity", "sqrt", "inverse")
record_links("gaussian", "amount", c("identity", "log", "inverse"), family = "gaussian")
record_links("binomial", "event", c("logit", "probit", "cloglog"), family = "binomial")
for (link in c("logit", "probit", "cloglog", "log")) {
  record(paste0("proportion-", link), "share", family = "binomial", link = link, task = "regression")
}
record_links("poisson", "count", power_links, family = "poisson")
record_links("gamma", "amount", power_links, family = "gamma")
# With the identity link, the zeros of `loss` pull a mean to the boundary, where R fails.
record("tweedie-identity", "amount", family = "tweedie", link = "identity", variance_power = 1.4)
record_links("tweedie", "loss", c("log", "sqrt", "inverse"), family = "tweedie", variance_power = 1.4)
record("inverse-gaussian", "amount", family = "tweedie", link = "log", variance_power = 3)
record_links("fixed-theta", "count", power_links, family = "negative_binomial", theta = 2.5)
record_links("estimated-theta", "count", power_links[1:3], family = "negative_binomial")
sink()
