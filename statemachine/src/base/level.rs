//! The feature levels of this build (docs/internals/compatibility.md).

/// The highest feature level that this build supports. New meshes start at this level.
pub const FEATURE_LEVEL: u32 = 7;

/// The lowest feature level at which a node serves. A node opens and replays data of a lower level, and then raises it.
///
/// So apply keeps the behaviour of every released level, and code that apply does not reach may assume this one.
pub const FEATURE_LEVEL_MIN: u32 = 6;
