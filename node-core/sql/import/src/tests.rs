//! Loads files into SQLite, and looks at the rows that it then has.

use proptest::prelude::*;
use rusqlite::Connection;
use serde_json::{Value, json};

use super::*;

const SHOP: &str = "CREATE TABLE t (id INTEGER PRIMARY KEY, name TEXT, price REAL, day DATE)";
const CLEAN: &str =
    "id,name,price,day\n1,Zoë,1234.5,2024-01-31\n2,\"a, \"\"b\"\"\",7.25,2024-02-03\n";

fn rows(connection: &Connection, sql: &str, params: &[&str]) -> Vec<Value> {
    let mut statement = connection.prepare(sql).expect("a query");
    let count = statement.column_count();
    let row = |row: &rusqlite::Row<'_>| {
        let value = |at| match row.get_ref_unwrap(at) {
            rusqlite::types::ValueRef::Integer(number) => json!(number),
            rusqlite::types::ValueRef::Real(number) => json!(number),
            rusqlite::types::ValueRef::Blob(bytes) => json!(bytes),
            other => json!(other.as_str_or_null().expect("no blob")),
        };
        Ok((0..count).map(value).collect())
    };
    let found = statement.query_map(rusqlite::params_from_iter(params), row).expect("rows");
    found.collect::<Result<_, _>>().expect("rows")
}

/// The rows of the table `t` after an import, and its notes.
fn load(schema: &str, file: impl AsRef<[u8]>, settings: &str) -> Result<(Value, String), String> {
    let connection = Connection::open_in_memory().expect("a database");
    connection.execute_batch(schema).expect("a schema");
    let columns: Vec<Column> =
        serde_json::from_value(rows(&connection, COLUMNS_QUERY, &["t"]).into()).expect("columns");
    let mut options = Options::default();
    for (name, value) in
        settings.split_whitespace().map(|it| it.split_once('=').unwrap_or((it, "")))
    {
        options.set(name, value).expect("an option");
    }
    let file = std::io::Cursor::new(file.as_ref());
    let mut import = Import::new(file, "t", &columns, &options).map_err(|it| it.to_string())?;
    let mut run = |Statement { start, values, .. }: Statement<'_>| {
        let sql = format!("{start}{values}");
        assert!(!sql.contains(['\n', '\r', '\0']));
        connection.execute(&sql, []).expect("the statement runs");
        true
    };
    import.statements(&mut run).map_err(|it| it.to_string())?;
    let all = rows(&connection, "SELECT * FROM t", &[]);
    assert_eq!(all.len(), import.rows);
    Ok((all.into(), import.notes.join("\n")))
}

#[test]
fn a_table_is_the_same_however_it_was_saved() {
    let expected = json!([[1, "Zoë", 1234.5, "2024-01-31"], [2, "a, \"b\"", 7.25, "2024-02-03"]]);
    let german =
        "id;name;price;day\n1;Zoë;1.234,5;31.01.2024\n2;\"a, \"\"b\"\"\";7,25;03.02.2024\n";
    let texts = [
        CLEAN.to_owned(),
        CLEAN.replace('\n', "\r"),
        format!("\u{feff}{}", CLEAN.replace('\n', ",\r\n")),
        format!("```csv\n{CLEAN}```\n"),
        format!("Shop report,,,\n,,,\n{CLEAN}Total,,1241.75,\n,,,\n"),
        format!("# Exported: today\n{CLEAN}"),
        format!("Details,,Values,\n{CLEAN}"),
        CLEAN.replace("day\n", "day\n,,EUR,\n").replace("id,name", " ID , Name"),
        CLEAN.replace("Zoë", " Zoe\u{308} ").replace("2,\"", "2.0, \""),
        CLEAN
            .replace("1234.5", "\"1,234.5\"")
            .replace("2024-01-31", "1/31/2024")
            .replace("2024-02-03", "2/3/2024"),
        CLEAN
            .replace("1234.5", "1.2345E+3")
            .replace("2024-01-31", "31 Jan 2024")
            .replace("7.25", "７.２５"),
        german.to_owned(),
        format!("sep=;\n{german}"),
        german.replace(';', "\t"),
        r#"{"id":1,"name":"Zo\u00eb","price":1234.5,"day":"2024-01-31"}
           {"day":"2024-02-03","id":2,"name":"a, \"b\"","price":7.25}"#
            .to_owned(),
        r#"// export
           [{"id":1,"name":"Zoë","price":1234.5,"day":"2024-01-31"},
            {"id":2,"name":"a, \"b\"","price":7.25,"day":"2024-02-03"},]"#
            .to_owned(),
    ];
    let utf16 =
        [0xfeff].into_iter().chain(CLEAN.encode_utf16()).flat_map(u16::to_le_bytes).collect();
    let western = encoding_rs::WINDOWS_1252.encode(CLEAN).0.into_owned();
    for file in texts.map(String::into_bytes).into_iter().chain([utf16, western]) {
        for schema in ["", SHOP] {
            let loaded = load(schema, &file, "").map(|it| it.0);
            assert_eq!(
                loaded.as_ref(),
                Ok(&expected),
                "{schema}\n{}",
                String::from_utf8_lossy(&file)
            );
        }
    }
}

#[test]
fn codes_stay_text_and_words_for_nothing_are_null_only_among_numbers() {
    let file = "zip,phone,card,ip,land,n\n01234,+4930,12345678901234567890,10.100.200.250,NA,NA\n75001,555 123 456,1,1.1.1.1,DE,2\n";
    let expected = json!([
        ["01234", "+4930", "12345678901234567890", "10.100.200.250", "NA", null],
        ["75001", "555 123 456", "1", "1.1.1.1", "DE", 2]
    ]);
    assert_eq!(load("", file, "").expect("loaded").0, expected);
    let (rows, notes) = load("", "a,b\nx,1\ny,2\nTotal,about 4\n", "").expect("loaded");
    assert_eq!(rows[2], json!(["Total", "about 4"]));
    assert!(notes.contains("\"about 4\" in line 4"), "{notes}");
    let nested = load("", r#"{"a":[1, {"b \" c": 2}],"big":12345678901234567890,"t":true} {}"#, "");
    assert_eq!(
        nested.expect("loaded").0,
        json!([[r#"[1,{"b \" c":2}]"#, "12345678901234567890", 1], [null, null, null]])
    );
}

#[test]
fn a_value_with_two_meanings_needs_an_option() {
    for (file, says, option, expected) in [
        ("a;b\nx;1.234\n", "decimal=", "decimal=comma", json!(1234)),
        ("a,b\nx,\"1,234\"\n", "decimal=", "decimal=point", json!(1234)),
        ("a,b\nx,\"1,2\"\n", "decimal=", "decimal=point", json!("1,2")),
        ("a,b\nx,01/02/2024 3:04 PM\n", "dates=", "dates=mdy", json!("2024-01-02 15:04:00")),
        ("a,b\nx,01/02/2024\n", "dates=", "dates=text", json!("01/02/2024")),
        ("a,b\nx, 01/02/2024\n", "dates=", "exact", json!(" 01/02/2024")),
    ] {
        let error = load("", file, "").expect_err(file);
        assert!(error.starts_with("line 2: ") && error.contains(says), "{file}: {error}");
        assert_eq!(load("", file, option).expect(file).0[0][1], expected);
    }
    let cyrillic = encoding_rs::WINDOWS_1251.encode("a\nМосква\n").0;
    assert!(load("", &cyrillic, "").expect_err("no guess").contains("encoding="));
    assert_eq!(load("", &cyrillic, "encoding=cp1251").expect("loaded").0, json!([["Москва"]]));
}

#[test]
fn a_file_that_has_lost_its_line_ends_gets_a_note() {
    let (rows, notes) = load("", "title,priceDune,9.50Emma,7", "").expect("it loads");
    assert_eq!(rows, json!([]));
    assert!(notes.contains("no rows") && notes.contains("--data-binary"), "{notes}");
}

#[test]
fn a_broken_file_is_refused_with_its_line() {
    for (schema, file, says) in [
        ("", "", "empty"),
        ("", "PK\x03\x04", "save it as CSV"),
        ("", "1,Bob\n2,Ann\n", "line 1: this looks like data"),
        ("", "name\nSmith, John\nDoe, Jane\n", "line 2: this row has 2 values"),
        ("", "a,b\n\"x\ny\",1\n\"z,2\n", "line 4: a quote"),
        ("", "a,b,c\n1,2,3\n4,5", "line 3: this row has 2 values"),
        ("", "{\"a\":1}\n{\"a\":\n", "line 2: this is no valid JSON"),
        ("", "[{\"a\":1},\n", "cut off"),
        (SHOP, "id,nmae,price,day\n", "no column \"nmae\", and the file has no \"name\""),
        (SHOP, "id,price\n1,2\n2,3 kg\n", "line 3: \"3 kg\" is no number"),
        (SHOP, "id,day\n1,45322\n", "line 2: \"45322\" is no date"),
        (SHOP, "{\"price\":\"much\"}", "line 1: \"much\" is no number"),
    ] {
        let error = load(schema, file, "").expect_err(file);
        assert!(error.contains(says), "{file}: {error}");
    }
}

#[test]
fn no_guess_joins_cells_or_drops_a_row() {
    for (file, expected, note) in [
        ("id\n9007199254740993\n0.5\n", json!([["9007199254740993"], ["0.5"]]), "types=id:number"),
        ("code\n12E3\n12000\n", json!([["12E3"], ["12000"]]), "may be a code"),
        ("v\n2.50\n3.1\n", json!([[2.5], [3.1]]), "final zeros"),
        (
            "a,b\nunknown,unknown\n1,2\n3,4\n",
            json!([["unknown", "unknown"], ["1", "2"], ["3", "4"]]),
            "line 2",
        ),
        ("a,b\n<1,\n2,x\n3,y\n", json!([["<1", null], ["2", "x"], ["3", "y"]]), "line 2"),
        ("a,b\n(kg),%\n1,2\n3,4\n", json!([[1, 2], [3, 4]]), "skip=none"),
        ("a,b\n1,2\n,\n3,NA\n,\n", json!([[1, 2], [3, null]]), "(1); skip=none"),
        (
            "Title,,\ncountry,2019,2020\nChile,19,20\n",
            json!([["Chile", 19, 20]]),
            "line 2 is the header",
        ),
        ("a,A,a_2\n1,2,3\n", json!([[1, 2, 3]]), "\"A_3\""),
        (
            r#"{"a":9007199254740993}{"a":0.5}{"a":"\ud83d"}"#,
            json!([[9007199254740993_i64], [0.5], ["\u{fffd}"]]),
            "",
        ),
    ] {
        let (rows, notes) = load("", file, "").expect(file);
        assert_eq!(rows, expected, "{file}");
        assert!(notes.contains(note), "{file}: {notes}");
    }
    for (file, option, expected) in [
        ("v\n1.1\n1.10\n", "types=v:text", json!([["1.1"], ["1.10"]])),
        ("v\n1.1\n1.10\n", "types=v:number", json!([[1.1], [1.1]])),
        ("a\tb\nx\t12.345\ny\t980\n", "decimal=comma", json!([["x", 12345], ["y", 980]])),
        ("Staff,\nname,room\nAnn,east\n", "header=2", json!([["Ann", "east"]])),
        ("2019,2020\n1,2\n", "header=1", json!([[1, 2]])),
        ("a,b,c\n1,2,3\nSource: census\n", "skip=3", json!([[1, 2, 3]])),
    ] {
        let error = load("", file, "").expect_err(file);
        assert!(error.contains(option), "{file}: {error}");
        assert_eq!(load("", file, option).expect(file).0, expected);
    }
    assert!(load(SHOP, "price\n9007199254740993\n", "").expect_err("rounded").contains("round"));
    for (schema, file, option, note) in [
        ("CREATE TABLE t (a STRING)", "a\nx\n007\n", "", "makes numbers of cells such as \"007\""),
        ("CREATE TABLE t (a INT)", "a\n7\n1.10\n", "exact", "\"1.10\" in line 3"),
        ("", "{\"a\": 0.1234567890123456789012}", "", "rounds"),
    ] {
        let notes = load(schema, file, option).expect(file).1;
        assert!(notes.contains(note), "{file}: {notes}");
    }
    assert!(load("", "a\n1\n", "skip=9").expect_err("a typo").contains("no row begins"));
    assert!(load("", "a\n1\n", "types=b:text").expect_err("a typo").contains("no such column"));
}

#[test]
fn the_csv_of_a_table_loads_back() {
    let schema = "CREATE TABLE t (name TEXT, photo BLOB, n REAL)";
    let file = "name,photo,n\r\n\"\",AAE=,9e999\r\n\" x \",\"\",\r\n,,\r\nNA,,1.5\r\n";
    let expected =
        json!([["", [0, 1], null], [" x ", [], null], [null, null, null], ["NA", null, 1.5]]);
    for option in ["", "exact"] {
        assert_eq!(load(schema, file, option).expect("loaded").0, expected);
        let only_quoted =
            load(schema, "name,n\n\"\",1\n\"x,y\",2\n\"\",\n", option).expect("loaded").0;
        assert_eq!(only_quoted, json!([["", null, 1.0], ["x,y", null, 2.0], ["", null, null]]));
    }
    let lines = r#"{"photo":{"base64":"AAE="},"n":9e999}"#;
    assert_eq!(load(schema, lines, "").expect("loaded").0, json!([[null, [0, 1], null]]));
}

#[test]
fn a_row_is_the_same_wherever_a_piece_of_the_file_ends() {
    let pad = |bytes: usize| "x".repeat(text::PIECE_BYTES - bytes);
    for cut in 5..50 {
        let csv = format!("a,b\r\n{},1\r\n\"é\"\"\r\n\",-1.5\r\nz,\r\n", pad(cut));
        let json = format!(
            "[{{\"a\":\"{}\"}}, // c\r\n{{\"a\":\"é\\\"\\r\\n\",\"b\":-1.5}},{{\"a\":\"z\"}}]",
            pad(cut)
        );
        for file in [csv, json] {
            let rows = load("", file, "").expect("loaded").0;
            assert_eq!(
                json!([rows[1], rows[2], rows[3]]),
                json!([["é\"\r\n", -1.5], ["z", null], null]),
                "{cut}"
            );
        }
    }
}

proptest! {
    #[test]
    fn any_text_stays_text(name in "[a-z\"';)\\- ]{0,6}", value in "[a-z0-9\"';,\\\\\0\r\n\t é-]{1,12}") {
        let quoted = |text: &str| format!("\"{}\"", text.replace('"', "\"\""));
        let csv = format!("{},b\n{},x\n", quoted(&format!("n{name}")), quoted(&value));
        prop_assert_eq!(load("", csv, "exact separator=comma").map(|it| it.0), Ok(json!([[value, "x"]])));
        prop_assert_eq!(load("", json!({ name: value }).to_string(), "").map(|it| it.0), Ok(json!([[value]])));
    }

    #[test]
    fn any_file_is_refused_or_gives_a_script_that_runs(file in "([ab01\"',;.e#\\[\\]{}:/ \t\r\né−`-]|sep=|```){0,24}") {
        let _ = load("", &file, "");
        let _ = load("CREATE TABLE t (a INT, b DATE)", &file, "");
    }
}
