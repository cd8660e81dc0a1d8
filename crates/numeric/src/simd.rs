//! Runtime SIMD dispatch.
//!
//! A kernel has one generic body that is compiled once per instruction set, and the caller selects which version runs.
//! The instruction set affects speed but never the result.

#[cfg(target_arch = "aarch64")]
mod neon;
mod vector;
mod vector_f32;

use sheaf_errors::LearnError;

pub use vector::{MAX_WIDTH, SimdVector};
pub use vector::{prefetch, prefetch_l2, prefetch_slice};
pub use vector_f32::F32Vector;

/// A SIMD instruction set that this CPU supports. Only this module can construct one, so holding a value proves that
/// its instructions are safe to execute.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct SimdLevel(InstructionSet);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum InstructionSet {
    Baseline,
    #[cfg(target_arch = "x86_64")]
    Avx2,
    #[cfg(target_arch = "x86_64")]
    Avx512,
    #[cfg(target_arch = "aarch64")]
    Neon,
}

/// A computation that is compiled once per instruction set. `run` and everything it calls must be `#[inline(always)]`;
/// otherwise the inner loops are compiled for the baseline instruction set.
pub trait SimdKernel {
    /// The result of the computation.
    type Output;
    /// Runs the computation. `V` is the instruction set's register type, for explicitly vectorized loops.
    fn run<V: SimdVector>(self) -> Self::Output;
}

impl SimdLevel {
    /// Returns the widest instruction set that this CPU supports.
    pub fn detect() -> SimdLevel {
        static WIDEST: std::sync::OnceLock<SimdLevel> = std::sync::OnceLock::new();
        *WIDEST.get_or_init(|| *SimdLevel::available().last().expect("the baseline instruction set is always available"))
    }

    /// Returns whether AVX2 instructions may be used.
    #[cfg(target_arch = "x86_64")]
    #[inline]
    pub fn has_avx2(self) -> bool {
        self.0 >= InstructionSet::Avx2
    }

    /// Returns whether the F, VL, DQ and BW instructions of AVX-512 may be used.
    #[cfg(target_arch = "x86_64")]
    #[inline]
    pub fn has_avx512(self) -> bool {
        self.0 >= InstructionSet::Avx512
    }

    /// Returns all instruction sets that this CPU supports, narrowest first.
    pub fn available() -> Vec<SimdLevel> {
        #[cfg_attr(
            not(any(target_arch = "x86_64", target_arch = "aarch64")),
            expect(unused_mut, reason = "other architectures have only one instruction set")
        )]
        let mut instruction_sets = vec![SimdLevel(InstructionSet::Baseline)];
        #[cfg(target_arch = "x86_64")]
        {
            if std::arch::is_x86_feature_detected!("avx2") && std::arch::is_x86_feature_detected!("fma") {
                instruction_sets.push(SimdLevel(InstructionSet::Avx2));
            }
            if std::arch::is_x86_feature_detected!("avx512f")
                && std::arch::is_x86_feature_detected!("avx512vl")
                && std::arch::is_x86_feature_detected!("avx512dq")
                && std::arch::is_x86_feature_detected!("avx512bw")
            {
                instruction_sets.push(SimdLevel(InstructionSet::Avx512));
            }
        }
        #[cfg(target_arch = "aarch64")]
        if std::arch::is_aarch64_feature_detected!("neon") {
            instruction_sets.push(SimdLevel(InstructionSet::Neon));
        }
        instruction_sets
    }

    /// Returns the instruction set with this name, or an error if this CPU does not support it.
    pub fn from_name(name: &str) -> Result<SimdLevel, LearnError> {
        let instruction_sets = SimdLevel::available();
        instruction_sets.iter().find(|l| l.name() == name).copied().ok_or_else(|| {
            let names: Vec<&str> = instruction_sets.iter().map(|l| l.name()).collect();
            LearnError::param("level", format!("this CPU does not support the instruction set `{name}`"))
                .hint(format!("supported instruction sets: {}", names.join(", ")))
        })
    }

    /// Returns `sse2`, `avx2` or `avx512` on x86-64, `portable` or `neon` on AArch64, and `portable` elsewhere.
    pub fn name(self) -> &'static str {
        match self.0 {
            InstructionSet::Baseline if cfg!(target_arch = "x86_64") => "sse2",
            InstructionSet::Baseline => "portable",
            #[cfg(target_arch = "x86_64")]
            InstructionSet::Avx2 => "avx2",
            #[cfg(target_arch = "x86_64")]
            InstructionSet::Avx512 => "avx512",
            #[cfg(target_arch = "aarch64")]
            InstructionSet::Neon => "neon",
        }
    }

    /// Runs the version of `kernel` that was compiled for this instruction set.
    pub fn run<K: SimdKernel>(self, kernel: K) -> K::Output {
        match self.0 {
            #[cfg(target_arch = "x86_64")]
            InstructionSet::Baseline => baseline::<vector::Sse2, K>(kernel),
            #[cfg(not(target_arch = "x86_64"))]
            InstructionSet::Baseline => baseline::<vector::PortableF64, K>(kernel),
            // SAFETY: a `SimdLevel` is only constructed after its CPU features were detected.
            #[cfg(target_arch = "x86_64")]
            InstructionSet::Avx2 => unsafe { avx2::<vector::Avx2, K>(kernel) },
            // SAFETY: as above.
            #[cfg(target_arch = "x86_64")]
            InstructionSet::Avx512 => unsafe { avx512::<vector::Avx512, K>(kernel) },
            // The AArch64 targets enable NEON by default, so it needs no `target_feature` wrapper.
            #[cfg(target_arch = "aarch64")]
            InstructionSet::Neon => baseline::<neon::Neon, K>(kernel),
        }
    }
}

/// Runs `kernel` with only the instructions that every CPU of the target architecture supports.
#[inline(never)]
fn baseline<V: SimdVector, K: SimdKernel>(kernel: K) -> K::Output {
    kernel.run::<V>()
}

// A fused multiply-add rounds differently from a multiplication followed by an addition. FMA is enabled only for
// `gemm`, which requests it explicitly; the compiler never fuses operations on its own.
#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx2,fma")]
#[inline(never)]
unsafe fn avx2<V: SimdVector, K: SimdKernel>(kernel: K) -> K::Output {
    kernel.run::<V>()
}

#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx512f,avx512vl,avx512dq,avx512bw")]
#[inline(never)]
unsafe fn avx512<V: SimdVector, K: SimdKernel>(kernel: K) -> K::Output {
    kernel.run::<V>()
}

/// The number of logical lanes in a sum over rows.
pub const LANES: usize = 16;

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn names_round_trip_and_unknown_names_are_rejected() {
        for level in SimdLevel::available() {
            assert_eq!(SimdLevel::from_name(level.name()).unwrap(), level);
        }
        let error = SimdLevel::from_name("mmx").unwrap_err().to_string();
        assert!(error.contains("does not support the instruction set `mmx`"), "{error}");
    }

    #[test]
    #[cfg(target_arch = "aarch64")]
    fn arm_defaults_to_neon_and_accepts_portable() {
        assert_eq!(SimdLevel::detect().name(), "neon");
        assert_eq!(SimdLevel::from_name("portable").unwrap().name(), "portable");
    }
}
