//! Hexadecimal, Base64 and character encodings.

use arrow::datatypes::DataType;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use datafusion::common::Result;

use super::entry::Parameter::{Any, Bytes, Long, Text, TextOrBytes};
use super::entry::{BINARY, STRING, ScalarEntry, strict};
use super::row::{Row, RowResult, value};
use crate::polymorphic::CallTypes;
use crate::values::datum::Datum;

/// The bytes in one line of 76 Base64 characters.
const BYTES_PER_LINE: usize = 57;
const UNKNOWN_CHARSET: &str = "the character set must be US-ASCII, ISO-8859-1, UTF-8, UTF-16, UTF-16BE or UTF-16LE";

static LENIENT_BASE64: GeneralPurpose = GeneralPurpose::new(
    &base64::alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_allow_trailing_bits(true).with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

pub(super) static FUNCTIONS: &[ScalarEntry] = &[
    strict("hex(x)", &[Any], resolve_hex, hex).described("An integer, a string or a binary value in uppercase hexadecimal."),
    strict("unhex(digits)", &[Text], BINARY, |r| value(from_hex(r.bytes(0))))
        .described("Decodes hexadecimal digits, or gives null."),
    strict("base64(bytes)", &[Bytes], STRING, to_base64)
        .described("Encodes as MIME Base64, with a line break after 76 characters."),
    strict("unbase64(s)", &[Text], BINARY, from_base64).described("Decodes Base64, and skips characters outside its alphabet."),
    strict("to_binary(s[, format])", &[Text, Text], BINARY, |r| {
        value(r.require(to_binary(r), "the string is not valid hex, base64 or utf-8; use try_to_binary to get null instead")?)
    }),
    strict("try_to_binary(s[, format])", &[Text, Text], BINARY, |r| value(to_binary(r))),
    strict("encode(s, charset)", &[Text, Text], BINARY, encode),
    strict("decode(bytes, charset)", &[Bytes, Text], STRING, decode),
];

pub(super) fn to_hex(bytes: &[u8]) -> String {
    bytes
        .iter()
        .flat_map(|&byte| [byte >> 4, byte & 15])
        .map(|digit: u8| char::from(b"0123456789abcdef"[usize::from(digit)]))
        .collect()
}

fn from_hex(digits: &[u8]) -> Option<Vec<u8>> {
    let read = |pair: &[u8]| pair.iter().try_fold(0_u8, |byte, digit| Some(byte * 16 + char::from(*digit).to_digit(16)? as u8));
    digits.rchunks(2).rev().map(read).collect()
}

fn resolve_hex(call: &mut CallTypes<'_>) -> Result<DataType> {
    let parameter = if call.types[0].is_numeric() { Long } else { TextOrBytes };
    parameter.coerce(call, 0)?;
    Ok(DataType::Utf8)
}

fn hex<'a>(r: &Row<'a>) -> RowResult<'a> {
    value(if let Datum::Integer(x) = r.values[0] { format!("{x:X}") } else { to_hex(r.bytes(0)).to_ascii_uppercase() })
}

fn to_base64<'a>(r: &Row<'a>) -> RowResult<'a> {
    value(r.bytes(0).chunks(BYTES_PER_LINE).map(|line| STANDARD.encode(line)).collect::<Vec<_>>().join("\r\n"))
}

fn from_base64<'a>(r: &Row<'a>) -> RowResult<'a> {
    let digits: Vec<u8> = r.text(0).bytes().filter(|byte| byte.is_ascii_alphanumeric() || b"+/=".contains(byte)).collect();
    match LENIENT_BASE64.decode(digits) {
        Ok(bytes) => value(bytes),
        Err(error) => r.fail(format!("the string is not Base64: {error}")),
    }
}

fn to_binary(r: &Row<'_>) -> Option<Vec<u8>> {
    match r.text_or(1, "hex").to_ascii_lowercase().as_str() {
        "hex" => from_hex(r.bytes(0)),
        "utf-8" | "utf8" => Some(r.bytes(0).to_vec()),
        "base64" => LENIENT_BASE64.decode(r.text(0).replace(char::is_whitespace, "")).ok(),
        _ => None,
    }
}

fn encode<'a>(r: &Row<'a>) -> RowResult<'a> {
    let text = r.text(0);
    let byte_order_mark = (!text.is_empty()).then_some(0xfeff_u16);
    let bytes: Option<Vec<u8>> = match r.text(1).to_ascii_uppercase().as_str() {
        "UTF-8" => return value(text.as_bytes()),
        "US-ASCII" => text.is_ascii().then(|| text.as_bytes().to_vec()),
        "ISO-8859-1" => text.chars().map(|c| u8::try_from(c).ok()).collect(),
        "UTF-16" => Some(byte_order_mark.into_iter().chain(text.encode_utf16()).flat_map(u16::to_be_bytes).collect()),
        "UTF-16BE" => Some(text.encode_utf16().flat_map(u16::to_be_bytes).collect()),
        "UTF-16LE" => Some(text.encode_utf16().flat_map(u16::to_le_bytes).collect()),
        _ => return r.fail(UNKNOWN_CHARSET),
    };
    value(r.require(bytes, "the character set cannot represent the string; use UTF-8")?)
}

fn decode<'a>(r: &Row<'a>) -> RowResult<'a> {
    let text = match (r.text(1).to_ascii_uppercase().as_str(), r.bytes(0)) {
        ("UTF-8", bytes) => String::from_utf8(bytes.to_vec()).ok(),
        ("US-ASCII", bytes) if !bytes.is_ascii() => None,
        ("US-ASCII" | "ISO-8859-1", bytes) => Some(bytes.iter().copied().map(char::from).collect()),
        ("UTF-16", [0xff, 0xfe, bytes @ ..]) => decode_utf16(bytes, u16::from_le_bytes),
        ("UTF-16", [0xfe, 0xff, bytes @ ..]) => decode_utf16(bytes, u16::from_be_bytes),
        ("UTF-16LE", bytes) => decode_utf16(bytes, u16::from_le_bytes),
        ("UTF-16" | "UTF-16BE", bytes) => decode_utf16(bytes, u16::from_be_bytes),
        _ => return r.fail(UNKNOWN_CHARSET),
    };
    value(r.require(text, "the bytes are not valid in this character set")?)
}

fn decode_utf16(bytes: &[u8], read_unit: fn([u8; 2]) -> u16) -> Option<String> {
    let (units, []) = bytes.as_chunks::<2>() else { return None };
    char::decode_utf16(units.iter().copied().map(read_unit)).collect::<std::result::Result<String, _>>().ok()
}
