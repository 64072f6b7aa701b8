"""CSV and JSON files with their options. `spark_files.jsonl` has what Spark reads from them."""

from pathlib import Path

RECORDED = Path(__file__).with_suffix(".jsonl")

RAGGED = "a,b\n1,x\n2\n3,y,z\nfour,w\n,\n \n"
EMPTY = 'a,b\n1,""\n2,\n3,NA\n4, \n'
MIXED = '{"v": 1, "s": 1.50}\n{"v": 2.5, "s": {"a": [1]}}\n{"v": "3", "s": true}\n{"V": 4}\nbroken\n'

# A path below the case's directory, the file's content, and the reader's options.
CASES = {
    "by_position": ("1.csv", "ID,Full Name\n1,x\n", {"schema": "id INT, name STRING"}),
    "swapped": ("1.csv", "b,a\nx,y\n", {"schema": "a STRING, b STRING"}),
    "numbers": (
        "1.csv",
        "point,sign,zeros,long,huge,exponent,word,space,quoted,comma\n"
        '.50,+5,01234,3000000000,1,1e3,NaN, 1,"7","1,000"\n'
        '9,-1,7,1,123456789012345678901,2,-Inf,2 ,"8",2\n10.25,0,0,2,3,4,5,3,9,3\n',
        {},
    ),
    "others": (
        "1.csv",
        "flag,letter,day,time,both,zone,none,mixed,short\nTRUE,t,2024-01-05,2024-01-05 10:00:00,2024-01-05,"
        "2024-01-05T10:00:00+02:00,,1,2024-1-5\nfalse,f,1999-12-31,2024-01-05T10:00:00.5,2024-01-05 10:00,,,true,\n",
        {},
    ),
    "strings": ("1.csv", "a, b\n01, x\n", {"inferSchema": "false"}),
    "empty": ("1.csv", EMPTY, {}),
    "null_value": ("1.csv", EMPTY, {"nullValue": "NA"}),
    "trimmed": (
        "1.csv",
        "a, b\n1, 2 \n2,  \n",
        {"ignoreLeadingWhiteSpace": "true", "ignoreTrailingWhiteSpace": "true"},
    ),
    "ragged": ("1.csv", RAGGED, {}),
    "ragged_declared": ("1.csv", RAGGED, {"schema": "a INT, b STRING"}),
    "ragged_dropped": ("1.csv", RAGGED, {"schema": "a INT, b STRING", "mode": "DROPMALFORMED"}),
    "conversions": (
        "1.csv",
        'p,d,t,i,b,f\n1.239,2024-01-05 10:00:00,2024-01-05,1.0,1,inf\n"1,234.5",5/1/2024,1700000000, 2,True,1.5f\n'
        "123456789012,2024-1-5,2024-01-05 1:2:3,3000000000,yes, 2\n",
        {"schema": "p DECIMAL(10,2), d DATE, t TIMESTAMP, i INT, b BOOLEAN, f DOUBLE"},
    ),
    "patterns": (
        "1.csv",
        "d;t\n05/01/2024;05.01.2024 10:30\n",
        {"sep": ";", "dateFormat": "dd/MM/yyyy", "timestampFormat": "dd.MM.yyyy HH:mm"},
    ),
    "no_header": ("1.csv", "1,x\n2,y\n", {"header": "false"}),
    "repeated_names": ("1.csv", "id,a,A,\n1,2,3,4\n", {}),
    "windows": ("1.csv", '\ufeffa,b\r\n1,"x,y"\r\n\r\n2,"say \\"z\\""\r\n', {}),
    "partitions": ("day=2024-01-05/shop=7/1.csv", "a\n1\n", {}),
    "json_inferred": (
        "1.json",
        '{"z": 1, "a": {"y": 1, "b": [1, 2.5]}, "m": 1, "t": "2024-01-05", "n": null, "e": {}}\n{"z": 2.5, "m": "x"}\n',
        {},
    ),
    "json_times": (
        "1.json",
        '{"t": 1700000000, "d": "2024-01-05 10:00:00", "p": 1.239}\n{"t": "2024-01-05", "d": 3, "p": "2.5"}\n',
        {"schema": "t TIMESTAMP, d DATE, p DECIMAL(10,2)"},
    ),
    "json_timestamps": ("1.json", '{"t": "2024-01-05T10:00:00Z", "s": "x"}\n', {"inferTimestamp": "true"}),
    "json_mixed": ("1.json", MIXED, {"schema": "v BIGINT, s STRING"}),
    "json_dropped": ("1.json", MIXED, {"schema": "v BIGINT, s STRING", "mode": "DROPMALFORMED"}),
}


def write(directory: Path, case: str) -> tuple[Path, dict[str, str]]:
    """Returns the directory of the case's file, and all options."""
    name, content, options = CASES[case]
    path = directory / case / name
    path.parent.mkdir(parents=True)
    path.write_bytes(content.encode())
    defaults = {"header": "true", "inferSchema": "true"} if path.suffix == ".csv" else {}
    return directory / case, {"format": path.suffix[1:], **defaults, **options}


def select(columns: list[str], relation: str) -> str:
    """The type and the text of each row."""
    row = f"struct({', '.join(f'`{name}`' for name in columns)})"
    return f"SELECT typeof({row}) AS type, to_json({row}) AS text FROM {relation} ORDER BY text"
