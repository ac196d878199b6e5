//! Parses one of a fixed list of names, and joins paragraphs.

use clap::builder::{PossibleValuesParser, TypedValueParser};

pub fn one_of<T: Copy + Send + Sync>(
    all: &'static [T],
    word: fn(T) -> &'static str,
) -> impl TypedValueParser<Value = T> {
    let find = move |text: String| {
        *all.iter()
            .find(|value| word(**value) == text)
            .expect("clap has checked it")
    };
    PossibleValuesParser::new(all.iter().copied().map(word)).map(find)
}

pub fn paragraphs(texts: impl IntoIterator<Item = Option<String>>) -> String {
    texts
        .into_iter()
        .flatten()
        .map(|text| text.trim_end().to_owned())
        .collect::<Vec<_>>()
        .join("\n\n")
}
