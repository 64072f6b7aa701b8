//! Vectors through files, and files that lie.

use tidegate_change::{Code, WriterId};

use super::*;

fn attempt() -> AttemptId {
    AttemptId {
        writer: WriterId(7),
        index: 41,
    }
}

async fn packed(root: &TableRoot) -> Vec<DeletionVectorDescriptor> {
    let vectors = [
        DeletionVector::from_positions([0, 5, 70_000]),
        DeletionVector::from_positions(0..100_000),
        DeletionVector::from_positions([u32::MAX - 1]),
    ];
    let descriptors = write_packed(root, attempt(), 0, &vectors).await.unwrap();
    for (vector, descriptor) in vectors.iter().zip(&descriptors) {
        assert_eq!(&read(root, descriptor).await.unwrap(), vector);
    }
    descriptors
}

#[tokio::test]
async fn many_vectors_share_a_file() {
    let directory = tempfile::tempdir().unwrap();
    let root = TableRoot::local(directory.path());
    let descriptors = packed(&root).await;
    assert_eq!(descriptors[0].offset, Some(1));
    assert!(descriptors[2].offset > descriptors[1].offset);
    let name = descriptor_file(&descriptors[0].path_or_inline_dv).unwrap();
    let bytes = std::fs::read(directory.path().join(&name)).unwrap();
    assert_eq!(bytes[0], 1);
    assert_eq!(&bytes[5..9], &[0xd1, 0xd3, 0x39, 0x64]);
    assert_eq!(crate::names::attempt_of(&name), Some(attempt()));
}

#[tokio::test]
async fn every_flipped_bit_is_found() {
    let directory = tempfile::tempdir().unwrap();
    let root = TableRoot::local(directory.path());
    let descriptor = packed(&root).await.swap_remove(0);
    let path = directory
        .path()
        .join(descriptor_file(&descriptor.path_or_inline_dv).unwrap());
    let good = std::fs::read(&path).unwrap();
    let end = 1 + 4 + usize::try_from(descriptor.size_in_bytes).unwrap() + 4;
    for at in 1..end {
        let mut bad = good.clone();
        bad[at] ^= 0x10;
        std::fs::write(&path, &bad).unwrap();
        assert_eq!(
            read(&root, &descriptor).await.unwrap_err().code(),
            Code::Corrupt,
            "byte {at}"
        );
    }
    std::fs::write(&path, &good[..end - 1]).unwrap();
    assert_eq!(
        read(&root, &descriptor).await.unwrap_err().code(),
        Code::Corrupt
    );
    std::fs::write(&path, &good).unwrap();
    let lying = DeletionVectorDescriptor {
        cardinality: 4,
        ..descriptor
    };
    assert_eq!(read(&root, &lying).await.unwrap_err().code(), Code::Corrupt);
}

#[test]
fn deleting_the_last_row_leaves_nothing() {
    let vector = DeletionVector::from_positions([0, 2]);
    assert_eq!(vector.clone().delete([2], 3).unwrap(), Remains::Unchanged);
    assert_eq!(vector.clone().delete([1, 2], 3).unwrap(), Remains::Nothing);
    assert!(
        matches!(vector.clone().delete([1], 4).unwrap(), Remains::Some(next, 1) if next.len() == 3)
    );
    assert_eq!(vector.delete([3], 3).unwrap_err().code(), Code::Internal);
}

#[test]
fn ranges_are_counted() {
    let vector = DeletionVector::from_positions([0, 5, 9]);
    assert_eq!(vector.count_between(0, 10), 3);
    assert_eq!(vector.count_between(1, 9), 1);
    assert_eq!(vector.count_between(5, 5), 0);
}

#[test]
fn few_positions_join_many_as_many_do() {
    let many = DeletionVector::from_positions((0..70_000).map(|n| n * 3));
    for count in [10, 60_000] {
        let others = (0..count).map(|n| n * 2);
        let mut merged = many.clone();
        let joined = merged.merge(&DeletionVector::from_positions(others.clone()));
        let fresh = others.filter(|n| n % 3 != 0).count();
        assert_eq!(joined, u64::try_from(fresh).unwrap());
        let all = (0..210_000).filter(|n| n % 3 == 0 || (n % 2 == 0 && *n < count * 2));
        assert_eq!(merged, DeletionVector::from_positions(all));
    }
}

fn file(vector: Option<DeletionVectorDescriptor>) -> Arc<AddFile> {
    Arc::new(AddFile {
        path: "f".into(),
        deletion_vector: vector,
        ..AddFile::default()
    })
}

#[tokio::test]
async fn vectors_of_several_files_keep_their_order() {
    let directory = tempfile::tempdir().unwrap();
    let root = TableRoot::local(directory.path());
    let [first, _, last] = packed(&root).await.try_into().unwrap();
    let other = DeletionVector::from_positions([3]);
    let others = write_packed(&root, attempt(), 1, std::slice::from_ref(&other));
    let [alone] = others.await.unwrap().try_into().unwrap();
    let files = [Some(last.clone()), None, Some(alone), Some(first.clone())].map(file);
    let expected = [
        read(&root, &last).await.unwrap(),
        DeletionVector::default(),
        other,
        read(&root, &first).await.unwrap(),
    ];
    assert_eq!(of_files(&root, &files).await.unwrap(), expected);
    std::fs::write(directory.path().join(stored_in(&first)), [1]).unwrap();
    let error = of_files(&root, &files).await.unwrap_err();
    assert_eq!(error.code(), Code::Corrupt);
}

fn stored_in(descriptor: &DeletionVectorDescriptor) -> String {
    descriptor_file(&descriptor.path_or_inline_dv).unwrap()
}

#[test]
fn groups_hold_what_fits_and_never_nothing() {
    let large = |size_in_bytes| {
        file(Some(DeletionVectorDescriptor {
            storage_type: "u".into(),
            path_or_inline_dv: String::new(),
            offset: None,
            size_in_bytes,
            cardinality: 1,
        }))
    };
    let half = i32::try_from(GROUP_BYTES / 2).unwrap();
    let files = [half, half, 1, i32::MAX, i32::MAX, 0].map(large);
    let sizes: Vec<usize> = groups(&files).map(<[_]>::len).collect();
    assert_eq!(sizes, [2, 1, 1, 1, 1]);
    assert_eq!(groups(&[]).count(), 0);
}
