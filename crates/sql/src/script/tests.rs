use super::*;

fn compile(text: &str) -> Result<Script> {
    let file = ScriptFile {
        name: None,
        text: text.to_owned(),
    };
    Script::compile(&[file], 0, &Session::default()).valid()
}

fn texts(text: &str) -> Vec<String> {
    let steps = compile(text).unwrap().steps.into_iter();
    steps.map(|step| step.part.sql.trim().to_owned()).collect()
}

#[test]
fn a_script_splits_outside_of_strings_and_comments() {
    let script =
        compile("-- a;\nSELECT 'é\\';'; DROP /* ; /* ; */ */ TABLE t;\n\nSELECT 2").unwrap();
    let steps = script.steps.iter();
    let starts = steps.map(|step| (step.located.start.line, step.located.start.column));
    assert_eq!(starts.collect::<Vec<_>>(), [(2, 1), (2, 16), (4, 1)]);
    assert!(is_complete("SELECT 1; -- done"));
    assert!(!is_complete("SELECT ';"));
    assert!(!is_complete("SELECT 1; /* ;"));
}

#[test]
fn a_cell_ends_a_statement_and_other_languages_are_reported() {
    let cells = [
        "SELECT 1",
        "-- MAGIC %md\n-- MAGIC It's ${text}",
        "-- MAGIC %python\n-- MAGIC print(1)",
        "-- MAGIC %sql\n-- MAGIC SELECT 2",
    ];
    let notebook = cells.join("\n-- COMMAND ----------\n");
    assert_eq!(texts(&notebook), ["SELECT 1", "SELECT 2"]);
    let warnings = compile(&notebook).unwrap().warnings;
    assert_eq!(warnings, ["warning: line 6: skipped a %python cell"]);
}

#[test]
fn parameters_are_substituted_in_names_and_literals() {
    let script = "SET a.b = in/*; SET c=${a.b}/x -- why\n; SELECT '${c}', ':c', :c, '$1{2}'";
    assert_eq!(texts(script)[2], "SELECT 'in/*/x', ':c', 'in/*/x', '$1{2}'");
    let error = compile("SELECT 1;\nSELECT '${gone}'").unwrap_err();
    assert!(error.to_string().starts_with("line 2, column 9: parameter"));
    assert!(compile("SET spark.sql.variable.substitute = false; SELECT '${a}'").is_ok());
    assert!(compile("SET TIME ZONE 'Europe/Oslo'").is_err());
}

#[test]
fn a_definition_runs_before_its_readers_in_its_own_namespace() {
    let gold = "CREATE MATERIALIZED VIEW gold AS SELECT silver FROM x, s.silver";
    let flow = "APPLY CHANGES INTO silver FROM STREAM(live.v) KEYS (a) SEQUENCE BY b";
    let table = "CREATE STREAMING TABLE silver";
    let view = "CREATE TEMPORARY VIEW v AS SELECT 1, gold FROM raw";
    let (inside, outside) = ("USE `tidegate`.`s`", "USE `tidegate`.`default`");
    assert_eq!(
        texts(&[gold, "USE s", flow, table, view].join(";")),
        [inside, table, view, flow, outside, gold, "USE s"]
    );
    for barrier in ["DELETE FROM raw", gold] {
        let written = [gold, barrier, "CREATE VIEW x AS SELECT 1"];
        assert_eq!(texts(&written.join(";")), written);
    }
}
