//! Files that are gone before their commit is published.

use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use object_store::memory::InMemory;
use tidegate_apply::{Manifest, Work};
use tidegate_change::{Result, TableVersion};
use tidegate_delta::actions::{Action, CdcFile, DomainMetadata};
use tidegate_delta::dv::{self, DeletionVector};
use tidegate_delta::{Domain, names};

use super::support::{FakeWorkers, Lake, TABLE, parts, request};
use crate::coordinator::{Coordinator, CoordinatorOptions, CoordinatorParts};
use crate::workers::Workers;

/// What the first batch names and does not have.
#[derive(Clone, Copy, Debug)]
enum Lost {
    ChangeFile,
    DeletionVector,
    StateFile,
}

#[derive(Debug)]
struct LosingWorkers {
    workers: FakeWorkers,
    lost: Mutex<Option<Lost>>,
}

#[async_trait]
impl Workers for LosingWorkers {
    async fn execute(&self, work: Work) -> Result<Manifest> {
        let (root, attempt) = (work.root.clone(), work.attempt);
        let mut manifest = self.workers.execute(work).await?;
        let lost = self.lost.lock().unwrap().take();
        match lost {
            None => {}
            Some(Lost::ChangeFile) => manifest.actions.push(Action::Cdc(CdcFile {
                path: format!("_change_data/{}", names::change_file(attempt, 1)),
                size: 4,
                ..CdcFile::default()
            })),
            Some(Lost::DeletionVector) => {
                let vector = DeletionVector::from_positions([0]);
                let mut written = dv::write_packed(&root, attempt, 1, &[vector]).await?;
                let file = dv::file_name(dv::file_uuid(attempt, 1)?);
                root.delete(&file).await?;
                for action in &mut manifest.actions {
                    if let Action::Add(add) = action {
                        add.deletion_vector = written.pop();
                    }
                }
            }
            Some(Lost::StateFile) => {
                let path = names::state_file(attempt, 1);
                let state = serde_json::json!({"files": [{"path": path}]}).to_string();
                let domain = DomainMetadata::set(Domain::State, state);
                manifest.actions.push(Action::Domain(domain));
            }
        }
        Ok(manifest)
    }
}

#[tokio::test]
async fn no_version_names_a_file_that_is_not_there() {
    for lost in [Lost::ChangeFile, Lost::DeletionVector, Lost::StateFile] {
        let lake = Lake::new(Arc::new(InMemory::new()), CoordinatorOptions::default()).await;
        let workers = LosingWorkers {
            workers: FakeWorkers::default(),
            lost: Mutex::new(Some(lost)),
        };
        let parts = CoordinatorParts {
            workers: Arc::new(workers),
            ..parts(&lake.member, &lake.store, &lake.workers, 1)
        };
        let coordinator = Coordinator::start(parts, CoordinatorOptions::default());
        let result = coordinator.await.unwrap().submit(&request("b1", "x")).await;
        // The slot of the commit that lost its file holds a fence.
        assert_eq!(
            result.unwrap().version,
            TableVersion(2),
            "{lost:?} of {TABLE}"
        );
        let snapshot = lake.log().snapshot(None).await.unwrap();
        assert_eq!(snapshot.files.len(), 1, "{lost:?}");
        assert!(!snapshot.domains.contains_key("tidegate.state.0"));
    }
}
