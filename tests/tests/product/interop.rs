//! The other readers see what Tidegate sees: every version, the feed, and no hidden column. The tables of
//! the captures are compared where they are made.

use anyhow::Result;
use tidegate_tests::binary::Binary;
use tidegate_tests::case;
use tidegate_tests::readers;

#[test]
fn other_readers_see_equal_rows_and_changes_of_the_cases() -> Result<()> {
    compare_cases(false)
}

#[test]
fn iceberg_readers_see_the_rows_of_the_cases_too() -> Result<()> {
    compare_cases(true)
}

fn compare_cases(iceberg: bool) -> Result<()> {
    let tidegate = Binary::new()?;
    for case in case::sample(if iceberg { "Iceberg" } else { "Delta" })? {
        let case = case.with_iceberg(iceberg);
        // What a case expects is checked elsewhere; here its table is wanted.
        if !case.expects_refusal() {
            case.run(&tidegate)?;
            // One more version, in other files: the ones before it and its own read as they did.
            tidegate.run(&["optimize", &case.table(), "--full"])?;
        }
    }
    readers::check_python(tidegate.local())?;
    readers::check_kernel(tidegate.local())
}
