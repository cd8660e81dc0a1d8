//! Runtime SIMD dispatch.
//!
//! A kernel has one generic body that is compiled once per instruction set, and the caller selects which version runs.
//! The instruction set affects speed but never the result.

mod single;
mod vector;

pub use single::Single;
pub use vector::Vector;
pub(crate) use vector::{prefetch, prefetch_far, warm};

use crate::algorithm::LearnError;

/// A SIMD instruction set that this CPU supports. Only this module can construct one, so holding a value proves that
/// its instructions are safe to execute.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Level(Kind);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Baseline,
    #[cfg(target_arch = "x86_64")]
    Avx2,
    #[cfg(target_arch = "x86_64")]
    Avx512,
}

/// A computation that is compiled once per instruction set. `run` and everything it calls must be `#[inline(always)]`;
/// otherwise the inner loops are compiled for the baseline instruction set.
pub trait Kernel {
    /// The result of the computation.
    type Output;
    /// Runs the computation. `V` is the instruction set's register type, for explicitly vectorized loops.
    fn run<V: Vector>(self) -> Self::Output;
}

impl Level {
    /// Returns the widest instruction set that this CPU supports.
    pub fn detect() -> Level {
        static WIDEST: std::sync::OnceLock<Level> = std::sync::OnceLock::new();
        *WIDEST.get_or_init(|| *Level::available().last().expect("the baseline instruction set is always available"))
    }

    /// Returns whether AVX2 instructions may be used.
    #[cfg(target_arch = "x86_64")]
    pub(crate) fn has_avx2(self) -> bool {
        self.0 >= Kind::Avx2
    }

    /// Returns all instruction sets that this CPU supports, narrowest first.
    pub fn available() -> Vec<Level> {
        #[cfg_attr(not(target_arch = "x86_64"), expect(unused_mut, reason = "only x86-64 has more than one instruction set"))]
        let mut levels = vec![Level(Kind::Baseline)];
        #[cfg(target_arch = "x86_64")]
        {
            if std::arch::is_x86_feature_detected!("avx2") && std::arch::is_x86_feature_detected!("fma") {
                levels.push(Level(Kind::Avx2));
            }
            if std::arch::is_x86_feature_detected!("avx512f")
                && std::arch::is_x86_feature_detected!("avx512vl")
                && std::arch::is_x86_feature_detected!("avx512dq")
                && std::arch::is_x86_feature_detected!("avx512bw")
            {
                levels.push(Level(Kind::Avx512));
            }
        }
        levels
    }

    /// Returns the instruction set with this name, or an error if this CPU does not support it.
    pub fn named(name: &str) -> Result<Level, LearnError> {
        let levels = Level::available();
        levels.iter().find(|l| l.name() == name).copied().ok_or_else(|| {
            let names: Vec<&str> = levels.iter().map(|l| l.name()).collect();
            LearnError::param("level", format!("this CPU does not support the instruction set `{name}`"))
                .hint(format!("supported instruction sets: {}", names.join(", ")))
        })
    }

    /// Returns `sse2` (`portable` on other architectures), `avx2` or `avx512`.
    pub fn name(self) -> &'static str {
        match self.0 {
            Kind::Baseline if cfg!(target_arch = "x86_64") => "sse2",
            Kind::Baseline => "portable",
            #[cfg(target_arch = "x86_64")]
            Kind::Avx2 => "avx2",
            #[cfg(target_arch = "x86_64")]
            Kind::Avx512 => "avx512",
        }
    }

    /// Runs the version of `kernel` that was compiled for this instruction set.
    pub fn run<K: Kernel>(self, kernel: K) -> K::Output {
        match self.0 {
            #[cfg(target_arch = "x86_64")]
            Kind::Baseline => baseline::<vector::Sse2, K>(kernel),
            #[cfg(not(target_arch = "x86_64"))]
            Kind::Baseline => baseline::<vector::Portable, K>(kernel),
            // SAFETY: a `SimdLevel` is only constructed after its CPU features were detected.
            #[cfg(target_arch = "x86_64")]
            Kind::Avx2 => unsafe { avx2::<vector::Avx2, K>(kernel) },
            // SAFETY: as above.
            #[cfg(target_arch = "x86_64")]
            Kind::Avx512 => unsafe { avx512::<vector::Avx512, K>(kernel) },
        }
    }
}

#[inline(never)]
fn baseline<V: Vector, K: Kernel>(kernel: K) -> K::Output {
    kernel.run::<V>()
}

// A fused multiply-add rounds differently from a multiplication followed by an addition. FMA is enabled only for
// `gemm`, which requests it explicitly; the compiler never fuses operations on its own.
#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx2,fma")]
#[inline(never)]
unsafe fn avx2<V: Vector, K: Kernel>(kernel: K) -> K::Output {
    kernel.run::<V>()
}

#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx512f,avx512vl,avx512dq,avx512bw")]
#[inline(never)]
unsafe fn avx512<V: Vector, K: Kernel>(kernel: K) -> K::Output {
    kernel.run::<V>()
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn levels_have_names_and_unknown_ones_are_refused() {
        for level in Level::available() {
            assert_eq!(Level::named(level.name()).unwrap(), level);
        }
        let error = Level::named("mmx").unwrap_err().to_string();
        assert!(error.contains("does not support the instruction set `mmx`"), "{error}");
    }
}
