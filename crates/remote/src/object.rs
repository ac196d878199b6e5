//! What a store reports about its objects.

use object_store::ObjectMeta;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ObjectFacts {
    /// The ETag. `None` if there is only a weak one, which different contents may share.
    pub(crate) version: Option<String>,
    /// The size in bytes, or `None` if the server does not report it.
    pub(crate) size: Option<u64>,
}

impl ObjectFacts {
    pub(crate) fn new(tag: Option<String>, size: Option<u64>) -> Self {
        let version = tag.filter(|tag| !tag.is_empty() && !tag.starts_with("W/"));
        Self { version, size }
    }

    pub(crate) fn of(object: &ObjectMeta) -> Self {
        Self::new(object.e_tag.clone(), Some(object.size))
    }
}

pub(crate) struct ListedKey {
    pub(crate) key: String,
    pub(crate) facts: ObjectFacts,
}
