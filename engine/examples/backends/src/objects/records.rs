//! What is stored about objects and uploads.

use chrono::{DateTime, Utc};
use object_store::path::Path;
use object_store::{Attribute, Attributes, Error, ObjectMeta};
use serde::{Deserialize, Serialize};

/// The random name of a blob or a part.
pub type Id = u128;

#[derive(Serialize, Deserialize)]
pub struct Object {
    pub blob: Id,
    pub parts: Vec<Part>,
    pub modified: DateTime<Utc>,
    pub headers: Headers,
}

#[derive(Serialize, Deserialize)]
pub struct Part {
    pub id: Id,
    pub size: u64,
}

#[derive(Serialize, Deserialize)]
pub struct Upload {
    pub path: String,
    pub started: DateTime<Utc>,
    pub headers: Headers,
}

stored_with_postcard!(Object, Upload);

impl Object {
    /// A blob never changes, so its id identifies the content.
    pub fn e_tag(&self) -> String {
        format!("\"{:x}\"", self.blob)
    }

    pub fn meta(&self, location: Path) -> ObjectMeta {
        ObjectMeta {
            location,
            last_modified: self.modified,
            size: self.parts.iter().map(|part| part.size).sum(),
            e_tag: Some(self.e_tag()),
            version: None,
        }
    }
}

/// Attributes in a form that serde can store.
#[derive(Default, Serialize, Deserialize)]
pub struct Headers {
    standard: [Option<String>; STANDARD.len()],
    metadata: Vec<(String, String)>,
}

const STANDARD: &[Attribute] = &[
    Attribute::CacheControl,
    Attribute::ContentDisposition,
    Attribute::ContentEncoding,
    Attribute::ContentLanguage,
    Attribute::ContentType,
    Attribute::StorageClass,
];

impl TryFrom<&Attributes> for Headers {
    type Error = Error;

    fn try_from(attributes: &Attributes) -> Result<Headers, Error> {
        let mut headers = Headers::default();
        for (attribute, value) in attributes {
            if let Attribute::Metadata(name) = attribute {
                headers.metadata.push((name.to_string(), value.to_string()));
            } else if let Some(at) = STANDARD.iter().position(|known| known == attribute) {
                headers.standard[at] = Some(value.to_string());
            } else {
                return Err(Error::NotSupported { source: format!("{attribute:?}").into() });
            }
        }
        Ok(headers)
    }
}

impl From<Headers> for Attributes {
    fn from(Headers { standard, metadata }: Headers) -> Attributes {
        let standard = STANDARD.iter().zip(standard);
        let standard = standard.filter_map(|(name, value)| Some((name.clone(), value?)));
        let metadata =
            metadata.into_iter().map(|(name, value)| (Attribute::Metadata(name.into()), value));
        standard.chain(metadata).collect()
    }
}
