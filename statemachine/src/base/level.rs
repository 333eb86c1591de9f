//! The feature level of this build (docs/internals/compatibility.md).

/// The highest feature level that this build supports. New meshes start at this level.
pub const FEATURE_LEVEL: u32 = 6;
