//! Models outside the registry: import from other libraries, ONNX export and portable model files.

pub mod import;
pub mod onnx;
pub mod portable;
