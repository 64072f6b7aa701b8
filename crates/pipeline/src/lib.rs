//! Pipelines: continuous ingestion from Kafka, directories and Delta tables.
