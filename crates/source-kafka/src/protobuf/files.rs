//! Compiles the files of a schema.
//!
//! Registries hold files that `protoc` would refuse: they use options without importing them, and leave out the imports
//! that their own clients bundle. Neither affects the encoding. So only the types of a file are kept, and an import that
//! nothing supplies is empty, which fails only if one of its types is used.

use std::collections::{BTreeMap, BTreeSet};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use prost::Message;
use prost_reflect::{DescriptorPool, FileDescriptor};
use prost_types::{
    DescriptorProto, EnumDescriptorProto, EnumOptions, FileDescriptorProto, MessageOptions,
    UninterpretedOption,
};
use protox::file::{File, FileResolver, GoogleFileResolver};
use tidegate_change::Result;

use super::invalid_schema;

/// No import can have this name.
const MAIN_FILE: &str = "<schema>";

/// The package and the types of each file that Confluent's or Glue's clients bundle, besides those of `google/protobuf`.
const BUNDLED: [(&str, &str); 19] = [
    (
        "additionalTypes/decimal",
        "message Decimal { int64 units = 1; int32 fraction = 2; uint32 precision = 3; int32 scale = 4; }",
    ),
    (
        "confluent/type/variant",
        "message Variant { bytes metadata = 1; bytes value = 2; }",
    ),
    (
        "confluent/type/decimal",
        "message Decimal { bytes value = 1; uint32 precision = 2; int32 scale = 3; }",
    ),
    (
        "google/type/calendar_period",
        "enum CalendarPeriod { CALENDAR_PERIOD_UNSPECIFIED = 0; DAY = 1; WEEK = 2; \
        FORTNIGHT = 3; MONTH = 4; QUARTER = 5; HALF = 6; YEAR = 7; }",
    ),
    (
        "google/type/color",
        "import 'google/protobuf/wrappers.proto'; \
        message Color { float red = 1; float green = 2; float blue = 3; google.protobuf.FloatValue alpha = 4; }",
    ),
    (
        "google/type/date",
        "message Date { int32 year = 1; int32 month = 2; int32 day = 3; }",
    ),
    (
        "google/type/datetime",
        "import 'google/protobuf/duration.proto'; \
        message DateTime { int32 year = 1; int32 month = 2; int32 day = 3; int32 hours = 4; int32 minutes = 5; \
        int32 seconds = 6; int32 nanos = 7; \
        oneof time_offset { google.protobuf.Duration utc_offset = 8; TimeZone time_zone = 9; } } \
        message TimeZone { string id = 1; string version = 2; }",
    ),
    (
        "google/type/dayofweek",
        "enum DayOfWeek { DAY_OF_WEEK_UNSPECIFIED = 0; MONDAY = 1; TUESDAY = 2; WEDNESDAY = 3; \
        THURSDAY = 4; FRIDAY = 5; SATURDAY = 6; SUNDAY = 7; }",
    ),
    (
        "google/type/decimal",
        "message Decimal { string value = 1; }",
    ),
    (
        "google/type/expr",
        "message Expr { string expression = 1; string title = 2; string description = 3; \
        string location = 4; }",
    ),
    (
        "google/type/fraction",
        "message Fraction { int64 numerator = 1; int64 denominator = 2; }",
    ),
    (
        "google/type/interval",
        "import 'google/protobuf/timestamp.proto'; \
        message Interval { google.protobuf.Timestamp start_time = 1; google.protobuf.Timestamp end_time = 2; }",
    ),
    (
        "google/type/latlng",
        "message LatLng { double latitude = 1; double longitude = 2; }",
    ),
    (
        "google/type/money",
        "message Money { string currency_code = 1; int64 units = 2; int32 nanos = 3; }",
    ),
    (
        "google/type/month",
        "enum Month { MONTH_UNSPECIFIED = 0; JANUARY = 1; FEBRUARY = 2; MARCH = 3; APRIL = 4; MAY = 5; \
        JUNE = 6; JULY = 7; AUGUST = 8; SEPTEMBER = 9; OCTOBER = 10; NOVEMBER = 11; DECEMBER = 12; }",
    ),
    (
        "google/type/phone_number",
        "message PhoneNumber { message ShortCode { string region_code = 1; string number = 2; } \
        oneof kind { string e164_number = 1; ShortCode short_code = 2; } string extension = 3; }",
    ),
    (
        "google/type/postal_address",
        "message PostalAddress { int32 revision = 1; string region_code = 2; \
        string language_code = 3; string postal_code = 4; string sorting_code = 5; string administrative_area = 6; \
        string locality = 7; string sublocality = 8; repeated string address_lines = 9; repeated string recipients = 10; \
        string organization = 11; }",
    ),
    (
        "google/type/quaternion",
        "message Quaternion { double x = 1; double y = 2; double z = 3; double w = 4; }",
    ),
    (
        "google/type/timeofday",
        "message TimeOfDay { int32 hours = 1; int32 minutes = 2; int32 seconds = 3; int32 nanos = 4; }",
    ),
];

/// A schema's own file, and what its types do not show.
pub(super) struct Compiled {
    pub(super) file: FileDescriptor,
    /// The entry types that `map<K, V>` implies in text. A message index does not count them.
    pub(super) implicit_types: BTreeSet<String>,
    /// The parameters that Confluent's converter gives a field, such as a decimal's scale, by its full name.
    pub(super) parameters: BTreeMap<String, BTreeMap<String, String>>,
}

impl Compiled {
    pub(super) fn new(schema: &str, references: &[(String, String)]) -> Result<Self> {
        let mut compiler = Compiler::default();
        for (name, text) in references {
            compiler.add_registered(name, text)?;
        }
        compiler.add_registered(MAIN_FILE, schema)?;
        let file = compiler.pool.get_file_by_name(MAIN_FILE);
        Ok(Self {
            file: file.ok_or_else(|| invalid_schema("it has no file"))?,
            implicit_types: compiler.implicit_types,
            parameters: compiler.parameters,
        })
    }
}

#[derive(Default)]
struct Compiler {
    pool: DescriptorPool,
    implicit_types: BTreeSet<String>,
    parameters: BTreeMap<String, BTreeMap<String, String>>,
}

impl Compiler {
    fn add_registered(&mut self, name: &str, text: &str) -> Result<()> {
        // Text has a semicolon or a brace, so it is never valid base64.
        match BASE64_STANDARD.decode(text.trim()) {
            Ok(bytes) => self.add(
                name,
                FileDescriptorProto::decode(&*bytes).map_err(invalid_schema)?,
                false,
            ),
            Err(_) => self.add(name, parse(name, text)?, true),
        }
    }

    fn add(&mut self, name: &str, mut file: FileDescriptorProto, is_text: bool) -> Result<()> {
        for import in &file.dependency {
            if self.pool.get_file_by_name(import).is_none() {
                self.add(import, bundled(import)?, true)?;
            }
        }
        if self.pool.get_file_by_name(name).is_some() {
            return Ok(());
        }

        let package = file.package().to_owned();
        for message in &mut file.message_type {
            self.simplify_message(&package, message, is_text);
        }
        file.enum_type.iter_mut().for_each(simplify_enum);
        let types = FileDescriptorProto {
            name: Some(name.to_owned()),
            package: file.package,
            dependency: file.dependency,
            public_dependency: file.public_dependency,
            message_type: file.message_type,
            enum_type: file.enum_type,
            syntax: file.syntax,
            ..FileDescriptorProto::default()
        };
        self.pool
            .add_file_descriptor_proto(types)
            .map_err(invalid_schema)
    }

    fn simplify_message(&mut self, scope: &str, message: &mut DescriptorProto, is_text: bool) {
        let name = format!("{scope}.{}", message.name())
            .trim_start_matches('.')
            .to_owned();
        let options = message.options.take().unwrap_or_default();
        if is_text && options.map_entry() {
            self.implicit_types.insert(name.clone());
        }
        let is_written = |option: &UninterpretedOption| {
            is_named(option, "map_entry") && option.identifier_value() == "true"
        };
        if options.map_entry() || options.uninterpreted_option.iter().any(is_written) {
            message.options = Some(MessageOptions {
                map_entry: Some(true),
                ..MessageOptions::default()
            });
        }

        for field in &mut message.field {
            let options = field
                .options
                .take()
                .unwrap_or_default()
                .uninterpreted_option;
            for option in options
                .iter()
                .filter(|option| is_named(option, "confluent.field_meta"))
            {
                let known = self
                    .parameters
                    .entry(format!("{name}.{}", field.name()))
                    .or_default();
                known.extend(parameters_of(option.aggregate_value()));
            }
            // Fields keep their declared names, so their names in camel case may collide.
            field.json_name.clone_from(&field.name);
            field.default_value = None;
        }
        message.extension.clear();
        message.extension_range.clear();
        for oneof in &mut message.oneof_decl {
            oneof.options = None;
        }
        message.enum_type.iter_mut().for_each(simplify_enum);
        for nested in &mut message.nested_type {
            self.simplify_message(&name, nested, is_text);
        }
    }
}

fn simplify_enum(own: &mut EnumDescriptorProto) {
    own.options = Some(EnumOptions {
        allow_alias: Some(true),
        ..EnumOptions::default()
    });
    for value in &mut own.value {
        value.options = None;
    }
}

fn is_named(option: &UninterpretedOption, name: &str) -> bool {
    option
        .name
        .first()
        .is_some_and(|first| first.name_part.trim_start_matches('.') == name)
}

/// The pairs in text such as `params: [{ value: "2", key: "scale" }]`.
fn parameters_of(text: &str) -> impl Iterator<Item = (String, String)> {
    text.split('{').filter_map(|pair| {
        let quoted = |label: &str| {
            let parts = Vec::from_iter(pair.split('"'));
            let is_labelled =
                |own: &&[&str; 2]| own[0].trim_end_matches([':', ' ']).ends_with(label);
            parts
                .as_chunks::<2>()
                .0
                .iter()
                .find(is_labelled)
                .map(|own| own[1].to_owned())
        };
        quoted("key").zip(quoted("value"))
    })
}

fn parse(name: &str, text: &str) -> Result<FileDescriptorProto> {
    File::from_source(name, text)
        .map(Into::into)
        .map_err(invalid_schema)
}

fn bundled(name: &str) -> Result<FileDescriptorProto> {
    if let Ok(file) = GoogleFileResolver::new().open_file(name) {
        return Ok(file.into());
    }
    let found = BUNDLED
        .iter()
        .find(|(own, _)| name.strip_suffix(".proto") == Some(own));
    let Some(((directory, _), types)) =
        found.and_then(|(own, types)| Some((own.rsplit_once('/')?, types)))
    else {
        return Ok(FileDescriptorProto::default());
    };
    parse(
        name,
        &format!(
            "syntax = 'proto3'; package {}; {types}",
            directory.replace('/', ".")
        ),
    )
}
