//! Strings and quoted identifiers of Spark SQL.

/// Returns the value and the length of the string or identifier that `text` starts with, if its quote is closed.
pub(super) fn unquote(text: &str) -> Option<(String, usize)> {
    let mut rest = text.chars();
    let quote = rest.next()?;
    // Escapes denote UTF-16 code units, so two of them can form one character.
    let mut units = Vec::<u16>::new();
    loop {
        let mut character = rest.next()?;
        if character == quote {
            if !rest.as_str().starts_with(quote) {
                let value = char::decode_utf16(units).map(|decoded| decoded.unwrap_or('?')).collect();
                return Some((value, text.len() - rest.as_str().len()));
            }
            rest.next();
        } else if character == '\\' && quote != '`' {
            if let Some((code, length)) = read_numeric_escape(rest.as_str()) {
                rest = rest.as_str()[length..].chars();
                match u16::try_from(code) {
                    Ok(unit) => units.push(unit),
                    Err(_) => units.extend_from_slice(char::from_u32(code).unwrap_or('?').encode_utf16(&mut [0; 2])),
                }
                continue;
            }
            character = match rest.next()? {
                '0' => '\0',
                'b' => '\u{8}',
                'n' => '\n',
                'r' => '\r',
                't' => '\t',
                'Z' => '\u{1a}',
                // The backslash stays, for LIKE.
                wildcard @ ('%' | '_') => {
                    units.push(u16::from(b'\\'));
                    wildcard
                }
                other => other,
            };
        }
        units.extend_from_slice(character.encode_utf16(&mut [0; 2]));
    }
}

/// Returns the code and length of the Unicode or octal escape that follows a backslash.
fn read_numeric_escape(text: &str) -> Option<(u32, usize)> {
    let (start, end, radix) = match text.bytes().next()? {
        b'u' => (1, 5, 16),
        b'U' => (1, 9, 16),
        b'0' | b'1' => (0, 3, 8),
        _ => return None,
    };
    let digits = text.get(start..end).filter(|digits| !digits.starts_with('+'))?;
    Some((u32::from_str_radix(digits, radix).ok()?, end))
}
