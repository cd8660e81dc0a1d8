//! A JSON field that distinguishes a null value from an absent key.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A field that is null in some kinds of result and absent from others. Use it with `#[serde(default)]` and
/// `skip_serializing_if = "NullableField::is_absent"`, so that it is written back as it was read.
#[derive(Debug, Clone, Default, PartialEq)]
pub enum NullableField<T> {
    /// The key is not written.
    #[default]
    Absent,
    /// The key is written with the value null.
    Null,
    /// The key is written with this value.
    Present(T),
}

impl<T> NullableField<T> {
    /// Returns the value unless the field is null or absent.
    pub fn get(&self) -> Option<&T> {
        match self {
            Self::Present(value) => Some(value),
            Self::Absent | Self::Null => None,
        }
    }

    /// Returns whether the key is left out.
    pub fn is_absent(&self) -> bool {
        matches!(self, Self::Absent)
    }
}

/// `None` becomes null, not an absent key.
impl<T> From<Option<T>> for NullableField<T> {
    fn from(value: Option<T>) -> Self {
        value.map_or(Self::Null, Self::Present)
    }
}

impl<T: Serialize> Serialize for NullableField<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.get().serialize(serializer)
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for NullableField<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Option::<T>::deserialize(deserializer).map(Self::from)
    }
}
