//! glibc compatibility: lets a build from Debian 12 or Ubuntu 22.04 start on glibc 2.34, as in Amazon Linux 2023.
//!
//! DataFusion links the standard library's `asinh`, which calls `hypot`. glibc 2.35 gave that function a new symbol
//! version, which the executable would then require. These definitions look up the C library's functions at run time.

use std::sync::LazyLock;

macro_rules! resolve_at_run_time {
    ($name:ident, $symbol:literal, $float:ty) => {
        #[unsafe(no_mangle)]
        extern "C" fn $name(x: $float, y: $float) -> $float {
            type Function = extern "C" fn($float, $float) -> $float;
            static FUNCTION: LazyLock<Function> = LazyLock::new(|| {
                // SAFETY: the name is a C string.
                let address = unsafe { libc::dlsym(libc::RTLD_NEXT, $symbol.as_ptr()) };
                assert!(!address.is_null(), "the C library lacks {:?}", $symbol);
                // SAFETY: the C standard gives the function this signature.
                unsafe { std::mem::transmute::<*mut libc::c_void, Function>(address) }
            });
            (*FUNCTION)(x, y)
        }
    };
}

resolve_at_run_time!(hypot, c"hypot", f64);
resolve_at_run_time!(hypotf, c"hypotf", f32);
