//! Sets `KLAMM_BUILD_IS_RELEASE`, so that a node can log that it is a development build.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let is_release = std::env::var("PROFILE").is_ok_and(|profile| profile == "release");
    println!("cargo::rustc-env=KLAMM_BUILD_IS_RELEASE={is_release}");
}
