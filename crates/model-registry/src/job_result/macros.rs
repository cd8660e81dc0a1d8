//! The macro that declares the structs of a job result together with their JSON Schema.
//!
//! It is used instead of `schemars`, which would enable another feature of `serde_json` for the whole workspace.

/// Declares structs exactly as they are written. In test builds it also derives their JSON Schema from the field names,
/// types and doc comments. A field is required unless it has `skip_serializing_if`; `rename` and `flatten` are not
/// supported.
macro_rules! result_structs {
    ($(
        $(#[doc = $doc:literal])+
        #[derive($($derive:ident),+)]
        $(#[serde($($options:tt)+)])?
        pub struct $name:ident {
            $(
                $(#[doc = $field_doc:literal])+
                $(#[serde($($field_options:tt)+)])?
                pub $field:ident: $field_type:ty,
            )+
        }
    )+) => {$(
        $(#[doc = $doc])+
        #[derive($($derive),+)]
        $(#[serde($($options)+)])?
        pub struct $name {
            $(
                $(#[doc = $field_doc])+
                $(#[serde($($field_options)+)])?
                pub $field: $field_type,
            )+
        }

        #[cfg(test)]
        impl $crate::job_result::schema::JsonSchema for $name {
            fn describe(definitions: &mut $crate::job_result::schema::SchemaDefinitions) -> serde_json::Value {
                let fields = vec![$($crate::job_result::schema::FieldSchema {
                    key: stringify!($field),
                    description: concat!($($field_doc),+),
                    is_required: !stringify!($($($field_options)+)?).contains("skip_serializing_if"),
                    schema: <$field_type as $crate::job_result::schema::JsonSchema>::describe(definitions),
                }),+];
                $crate::job_result::schema::define_object(definitions, stringify!($name), concat!($($doc),+), fields)
            }
        }
    )+};
}

pub(super) use result_structs;
