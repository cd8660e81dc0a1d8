//! NLTK's stop word lists, by language.

/// Names and ISO codes of the languages that have a stop word list.
#[rustfmt::skip]
pub const LANGUAGES: &[(&str, &str)] = &[
    ("albanian", "sq"), ("arabic", "ar"), ("azerbaijani", "az"), ("basque", "eu"), ("belarusian", "be"), ("bengali", "bn"),
    ("catalan", "ca"), ("chinese", "zh"), ("danish", "da"), ("dutch", "nl"), ("english", "en"), ("finnish", "fi"),
    ("french", "fr"), ("german", "de"), ("greek", "el"), ("hebrew", "he"), ("hungarian", "hu"), ("indonesian", "id"),
    ("italian", "it"), ("kazakh", "kk"), ("nepali", "ne"), ("norwegian", "no"), ("portuguese", "pt"), ("romanian", "ro"),
    ("russian", "ru"), ("slovenian", "sl"), ("spanish", "es"), ("swedish", "sv"), ("tajik", "tg"), ("tamil", "ta"),
    ("turkish", "tr"), ("uzbek", "uz"),
];

/// Returns the stop words of the language with this name, ignoring case.
pub fn language_stop_words(name: &str) -> Option<&'static [&'static str]> {
    let (_, code) = LANGUAGES.iter().find(|(language, _)| language.eq_ignore_ascii_case(name))?;
    stop_words::lookup(code)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_language_has_stop_words() {
        for (name, _) in LANGUAGES {
            assert!(language_stop_words(name).is_some_and(|words| words.len() > 20), "{name}");
        }
        assert!(language_stop_words("English").is_some_and(|words| words.contains(&"the") && !words.contains(&"dog")));
        assert!(language_stop_words("klingon").is_none());
    }
}
