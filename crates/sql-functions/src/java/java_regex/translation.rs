//! Translation of Java's regular expression syntax to that of the `regex` crate.
//!
//! Java's `\d`, `\w`, `\s` and `(?i)` cover only ASCII, so they become explicit classes. Nothing is passed on unread.

use regex::Regex;

use super::JavaRegex;

const MAX_PATTERN_BYTES: usize = 65_536;
const MAX_DEPTH: usize = 50;
const END_OF_LAST_LINE: &str = r"()(?:(?mR:$)(?:\r\n|[\r\n])|[\x{85}\x{2028}\x{2029}])?\z";
const POSIX_CLASSES: &str = "Lower Upper ASCII Alpha Digit Alnum Punct Graph Print Blank Cntrl XDigit Space";

type Parsed<T> = Result<T, String>;

pub(super) fn translate(pattern: &str) -> Parsed<JavaRegex> {
    if pattern.len() > MAX_PATTERN_BYTES {
        return Err(format!("it exceeds the limit of {MAX_PATTERN_BYTES} bytes"));
    }
    let unquoted = expand_quotations(pattern);
    let mut parser = RegexParser { rest: &unquoted, groups: vec![(String::new(), 0)], ..RegexParser::default() };
    parser.parse_alternatives(0)?;
    if !parser.rest.is_empty() {
        return Err("a closing parenthesis has no opening one".to_owned());
    }
    // The other lines of the crate's message quote the translated pattern, which the user has never seen.
    let regex = Regex::new(&parser.output)
        .map_err(|error| error.to_string().lines().next_back().unwrap_or_default().replace("error: ", ""))?;
    let locations = regex.capture_locations().into();
    Ok(JavaRegex { regex, locations, is_empty: pattern.is_empty(), groups: parser.groups, end_markers: parser.end_markers })
}

fn escape(c: char) -> String {
    format!("\\x{{{:x}}}", u32::from(c))
}

/// Replaces `\Q…\E` by escaped characters.
fn expand_quotations(pattern: &str) -> String {
    let (mut expanded, mut chars) = (String::new(), pattern.chars());
    while let Some(c) = chars.next() {
        if let ('\\', Some(rest)) = (c, chars.as_str().strip_prefix('Q')) {
            let (quoted, rest) = rest.split_once("\\E").unwrap_or((rest, ""));
            expanded.extend(quoted.chars().map(escape));
            chars = rest.chars();
        } else {
            expanded.push(c);
            expanded.extend(if c == '\\' { chars.next() } else { None });
        }
    }
    expanded
}

fn unsupported<T>(construct: &str, fix: &str) -> Parsed<T> {
    Err(format!("{construct} is not supported; {fix}"))
}

/// The properties of a subexpression that limit what may follow it.
#[derive(Default, Clone, Copy)]
struct MatchShape {
    can_be_empty: bool,
    has_end_marker: bool,
}

const ZERO_WIDTH: MatchShape = MatchShape { can_be_empty: true, has_end_marker: false };

enum ClassItem {
    Character(char),
    Class(String),
}

#[derive(Default)]
struct RegexParser<'a> {
    rest: &'a str,
    output: String,
    groups: Vec<(String, usize)>,
    end_markers: Vec<usize>,
    ignore_case: bool,
    dot_all: bool,
}

impl<'a> RegexParser<'a> {
    fn eat(&mut self, prefix: &str) -> bool {
        let Some(rest) = self.rest.strip_prefix(prefix) else { return false };
        self.rest = rest;
        true
    }

    fn take_char(&mut self) -> Parsed<char> {
        let c = self.rest.chars().next().ok_or("it ends inside a group, a class or an escape")?;
        self.rest = &self.rest[c.len_utf8()..];
        Ok(c)
    }

    fn take_bytes(&mut self, count: usize) -> Parsed<&'a str> {
        let (taken, rest) = self.rest.split_at_checked(count).ok_or("an escape is incomplete")?;
        self.rest = rest;
        Ok(taken)
    }

    fn take_until(&mut self, end: char) -> Parsed<&'a str> {
        let (taken, rest) = self.rest.split_once(end).ok_or_else(|| format!("a closing {end} is missing"))?;
        self.rest = rest;
        Ok(taken)
    }

    fn next_group_index(&self) -> usize {
        self.groups.len() + self.end_markers.len()
    }

    fn parse_alternatives(&mut self, depth: usize) -> Parsed<MatchShape> {
        let mut whole = MatchShape::default();
        loop {
            let mut branch = ZERO_WIDTH;
            while !self.rest.is_empty() && !self.rest.starts_with(['|', ')']) {
                if branch.has_end_marker {
                    return unsupported("text after $", "write [$] for a dollar sign, or \\z for the end");
                }
                let atom = self.parse_atom(depth)?;
                let is_optional = self.parse_quantifier(atom)?;
                branch.can_be_empty &= atom.can_be_empty || is_optional;
                branch.has_end_marker = atom.has_end_marker;
            }
            whole.can_be_empty |= branch.can_be_empty;
            whole.has_end_marker |= branch.has_end_marker;
            if !self.eat("|") {
                return Ok(whole);
            }
            self.output.push('|');
        }
    }

    /// Translates a quantifier, if one follows, and returns whether it allows zero repetitions.
    fn parse_quantifier(&mut self, atom: MatchShape) -> Parsed<bool> {
        if !self.rest.starts_with(['?', '*', '+', '{']) {
            return Ok(false);
        }
        let bounds = match self.take_char()? {
            '?' => "0,1",
            '*' => "0,",
            '+' => "1,",
            _ => self.take_until('}')?,
        };
        let least = bounds.split(',').next().and_then(|digits| digits.parse::<u32>().ok());
        let least = least.ok_or("a repetition needs a count; write [{] for a brace")?;
        if self.eat("+") {
            return unsupported("a possessive quantifier", "remove its +");
        }
        // Java runs one more, empty iteration, which changes what the groups capture.
        if bounds != "0,1" && (atom.can_be_empty || atom.has_end_marker) {
            return unsupported(
                "repeating a group that can be empty or contains $",
                "make it match a character, and write \\z for $",
            );
        }
        let lazy = if self.eat("?") { "?" } else { "" };
        self.output += &format!("{{{bounds}}}{lazy}");
        Ok(least == 0)
    }

    fn parse_atom(&mut self, depth: usize) -> Parsed<MatchShape> {
        if let Some(anchor) = ["^", r"\A", r"\z", r"\b", r"\B"].into_iter().find(|anchor| self.eat(anchor)) {
            self.output += anchor;
            return Ok(ZERO_WIDTH);
        }
        if self.eat("$") || self.eat(r"\Z") {
            self.end_markers.push(self.next_group_index());
            self.output += &format!("(?:{END_OF_LAST_LINE})");
            return Ok(MatchShape { has_end_marker: true, ..ZERO_WIDTH });
        }
        if self.eat("(") {
            return self.parse_group(descend(depth)?);
        }
        if self.rest.starts_with(['?', '*', '+', '{']) {
            return Err("a quantifier has nothing to repeat; put it in brackets to match the character".to_owned());
        }
        let atom = if self.eat(".") {
            (if self.dot_all { "(?s:.)" } else { r"[^\n\r\x{85}\x{2028}\x{2029}]" }).to_owned()
        } else if self.eat(r"\R") {
            r"(?:\r\n|[\n-\r\x{85}\x{2028}\x{2029}])".to_owned()
        } else {
            match self.parse_item(depth)? {
                ClassItem::Character(c) => format!("[{}]", self.translate_range(c, c)),
                ClassItem::Class(class) => class,
            }
        };
        self.output += &atom;
        Ok(MatchShape::default())
    }

    fn parse_group(&mut self, depth: usize) -> Parsed<MatchShape> {
        if ["?=", "?!", "?<=", "?<!"].into_iter().any(|opening| self.eat(opening)) {
            return unsupported("a lookahead or lookbehind", "capture the wanted part in a group, or combine several matches");
        }
        if self.eat("?>") {
            return unsupported("an atomic group", "write (?:…)");
        }
        let outer_flags = (self.ignore_case, self.dot_all);
        let name = if self.eat("?<") { self.take_until('>')? } else { "" };
        if name.is_empty() && self.eat("?") {
            // Flags without a colon last until the end of the enclosing group.
            if self.parse_flags()? == ')' {
                self.output += "(?:)";
                return Ok(ZERO_WIDTH);
            }
            self.output += "(?:";
        } else {
            self.groups.push((name.to_owned(), self.next_group_index()));
            self.output.push('(');
        }
        let shape = self.parse_alternatives(depth)?;
        self.take_until(')')?;
        self.output.push(')');
        (self.ignore_case, self.dot_all) = outer_flags;
        Ok(shape)
    }

    /// Applies inline flags, and returns the character that ends them.
    fn parse_flags(&mut self) -> Parsed<char> {
        let mut enable = true;
        loop {
            match self.take_char()? {
                end @ (':' | ')') => return Ok(end),
                '-' => enable = false,
                'i' => self.ignore_case = enable,
                's' => self.dot_all = enable,
                other => return unsupported(&format!("the flag (?{other})"), "the supported flags are i and s"),
            }
        }
    }

    fn parse_item(&mut self, depth: usize) -> Parsed<ClassItem> {
        match self.take_char()? {
            '[' => self.parse_class(descend(depth)?).map(ClassItem::Class),
            '\\' => self.parse_escape(),
            c => Ok(ClassItem::Character(c)),
        }
    }

    fn parse_class(&mut self, depth: usize) -> Parsed<String> {
        let negation = if self.eat("^") { "^" } else { "" };
        let mut items = String::new();
        while items.is_empty() || !self.eat("]") {
            if self.eat("&&") {
                if items.is_empty() || self.rest.starts_with([']', '&']) {
                    return unsupported("&& without two operands", "write one &");
                }
                items += "&&";
            }
            let item = self.parse_item(depth)?;
            let is_range = self.rest.strip_prefix('-').is_some_and(|rest| !rest.starts_with(['[', ']']));
            items += &match item {
                ClassItem::Class(class) => class,
                ClassItem::Character(c) if !is_range => self.translate_range(c, c),
                ClassItem::Character(first) => {
                    self.take_char()?;
                    let ClassItem::Character(last) = self.parse_item(depth)? else {
                        return Err("a range ends with a class".to_owned());
                    };
                    self.translate_range(first, last)
                }
            };
        }
        Ok(format!("[{negation}{items}]"))
    }

    fn translate_range(&self, first: char, last: char) -> String {
        let mut items = format!("{}-{}", escape(first), escape(last));
        if self.ignore_case {
            let letters = (first..=last.min('z')).filter(char::is_ascii_alphabetic);
            items.extend(letters.flat_map(|c| [c.to_ascii_lowercase(), c.to_ascii_uppercase()]));
        }
        items
    }

    fn parse_escape(&mut self) -> Parsed<ClassItem> {
        let letter = self.take_char()?;
        let items = match letter.to_ascii_lowercase() {
            'd' => "0-9".to_owned(),
            'w' => "0-9A-Za-z_".to_owned(),
            's' => r"\t-\r\x20".to_owned(),
            'h' => r"\t\x{180e}\p{Zs}".to_owned(),
            'v' => r"\n-\r\x{85}\x{2028}\x{2029}".to_owned(),
            'p' => self.parse_property()?,
            _ => return self.parse_escaped_character(letter).map(ClassItem::Character),
        };
        Ok(ClassItem::Class(format!("[{}{items}]", if letter.is_ascii_uppercase() { "^" } else { "" })))
    }

    fn parse_property(&mut self) -> Parsed<String> {
        let name = if self.eat("{") { self.take_until('}')? } else { self.take_bytes(1)? };
        Ok(match name.strip_prefix("Is").unwrap_or(name) {
            "Lu" | "Ll" | "Lt" if self.ignore_case => r"\p{gc=LC}".to_owned(),
            _ if self.ignore_case && matches!(name, "Lower" | "Upper") => "A-Za-z".to_owned(),
            _ if POSIX_CLASSES.split(' ').any(|class| class == name) => format!("[:{}:]", name.to_ascii_lowercase()),
            category if category.len() <= 2 => format!("\\p{{gc={category}}}"),
            "Alphabetic" => r"\p{Alphabetic}".to_owned(),
            script if script != name => format!("\\p{{sc={script}}}"),
            _ => return unsupported(&format!("the property {name}"), "use a general category, a script or a range"),
        })
    }

    fn parse_escaped_character(&mut self, letter: char) -> Parsed<char> {
        let (digits, radix) = match letter {
            't' => return Ok('\t'),
            'n' => return Ok('\n'),
            'r' => return Ok('\r'),
            'f' => return Ok('\x0c'),
            'a' => return Ok('\x07'),
            'e' => return Ok('\x1b'),
            'x' => (if self.eat("{") { self.take_until('}')? } else { self.take_bytes(2)? }, 16),
            'u' => (self.take_bytes(4)?, 16),
            '0' => {
                let most = if self.rest.starts_with(['0', '1', '2', '3']) { 3 } else { 2 };
                let count = self.rest.chars().take(most).take_while(|c| c.is_digit(8)).count();
                (self.take_bytes(count)?, 8)
            }
            '1'..='9' | 'k' => return unsupported("a backreference", "extract the groups and compare them"),
            _ if letter.is_ascii_alphabetic() => {
                return unsupported(&format!("the escape \\{letter}"), "write the characters out");
            }
            _ => return Ok(letter),
        };
        let character = u32::from_str_radix(digits, radix).ok().and_then(char::from_u32);
        character.ok_or_else(|| format!("\\{letter}{digits} is not a character; write a whole code point as \\x{{…}}"))
    }
}

fn descend(depth: usize) -> Parsed<usize> {
    if depth < MAX_DEPTH { Ok(depth + 1) } else { Err(format!("it is nested more than {MAX_DEPTH} levels deep")) }
}
