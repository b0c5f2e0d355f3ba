//! Metric views.
